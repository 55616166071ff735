package crashtest

// Used returns the total size of all files.
func (d *Disk) Used() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.root.size()
}

func (n *diskNode) size() int {
	size := len(n.data.bytes)
	for _, inside := range n.names {
		size += inside.size()
	}
	return size
}

// SetRoom sets the free space in bytes. Unlike writing the field Room, it is safe while the disk is
// in use.
func (d *Disk) SetRoom(bytes int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.Room = bytes
}
