package vfs

import "syscall"

// fullErrors are the Windows error codes for a full disk or an exceeded quota. The system never
// returns ENOSPC or EDQUOT, but simulated disks and portable stores do.
var fullErrors = []syscall.Errno{
	39,   // ERROR_HANDLE_DISK_FULL
	112,  // ERROR_DISK_FULL
	1295, // ERROR_DISK_QUOTA_EXCEEDED
	syscall.ENOSPC, syscall.EDQUOT,
}
