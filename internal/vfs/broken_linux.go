package vfs

import "syscall"

// deviceErrors are the errnos that Linux returns for a failing block device (blk_errors in
// block/blk-core.c) or a damaged file system. Devices can also cause ENOSPC, EAGAIN and ENOMEM, but
// these usually mean something else.
var deviceErrors = []syscall.Errno{
	syscall.EBADE,     // the device is reserved by another host
	syscall.EILSEQ,    // a checksum of the device is wrong
	syscall.ENODATA,   // a bad block
	syscall.ENODEV,    // the device is offline
	syscall.ENOLINK,   // the transport has failed
	syscall.ENXIO,     // the device was removed
	syscall.EREMOTEIO, // the device rejected the request
	syscall.ETIME,     // the command exceeded its duration limit
	syscall.ETIMEDOUT, // the device does not answer
	syscall.EBADMSG,   // a checksum of the file system is wrong
	syscall.EUCLEAN,   // the file system is damaged
	syscall.EROFS,     // the file system has turned read-only after a journal error
}
