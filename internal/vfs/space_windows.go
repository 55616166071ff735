package vfs

import "golang.org/x/sys/windows"

// SpaceOf returns the total and the available space of the file system that holds dir.
func SpaceOf(dir string) Space {
	var free, total uint64
	name, err := windows.UTF16PtrFromString(dir)
	if err != nil || windows.GetDiskFreeSpaceEx(name, &free, &total, nil) != nil {
		return Space{}
	}
	return spaceIn(total, free, 1)
}
