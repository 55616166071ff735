package vfs

import "syscall"

// deviceErrors are the Windows error codes for a failing disk.
var deviceErrors = []syscall.Errno{
	21,   // ERROR_NOT_READY
	23,   // ERROR_CRC
	25,   // ERROR_SEEK
	27,   // ERROR_SECTOR_NOT_FOUND
	29,   // ERROR_WRITE_FAULT
	30,   // ERROR_READ_FAULT
	31,   // ERROR_GEN_FAILURE
	433,  // ERROR_NO_SUCH_DEVICE
	483,  // ERROR_DEVICE_HARDWARE_ERROR
	1006, // ERROR_FILE_INVALID: the volume was changed from outside
	1117, // ERROR_IO_DEVICE
	1127, // ERROR_DISK_OPERATION_FAILED
	1128, // ERROR_DISK_RESET_FAILED
	1167, // ERROR_DEVICE_NOT_CONNECTED
	1392, // ERROR_FILE_CORRUPT
	1393, // ERROR_DISK_CORRUPT
}
