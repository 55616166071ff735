package vfs

import "syscall"

// HasOtherNames reports whether an open file has another hard link. A change of such a file would
// also change the copy. It returns true if the system fails to tell.
func HasOtherNames(f File) bool {
	file, ok := f.(interface{ Fd() uintptr })
	if !ok {
		return false
	}
	var info syscall.ByHandleFileInformation
	return syscall.GetFileInformationByHandle(syscall.Handle(file.Fd()), &info) != nil || info.NumberOfLinks > 1
}
