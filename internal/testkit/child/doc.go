// Package child supervises the child processes of tests. A [Server] lets a test start, call, pause,
// stop and kill a process, and keeps the log of that process. A [Monitor] polls servers, knows
// their leader, and waits for conditions. [FreeAddr] reserves ports. The test or program that
// starts the processes is called the driver. When the driver exits for any reason, all of its child
// processes exit too.
package child
