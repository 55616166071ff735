package load

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// Usage holds the resources that one or more processes have used since they started.
type Usage struct {
	CPU     time.Duration // This is the sum of user and system time.
	Allocs  uint64        // This many objects were allocated.
	Bytes   uint64        // This many bytes were allocated.
	Flushes uint64        // The stores in the processes have flushed this often.

	// This is the peak resident memory in bytes, or 0 on a system without /proc.
	RSS uint64

	// This is the current resident memory that is not backed by files, or 0 without /proc.
	Anonymous uint64
}

// Self returns the usage of this process, except for the flushes, which the stores count. It
// briefly stops all goroutines.
func Self() (Usage, error) {
	var cpu syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &cpu); err != nil {
		return Usage{}, fmt.Errorf("getrusage: %w", err)
	}
	rss, anonymous, err := resident()
	if err != nil {
		return Usage{}, err
	}
	var mem runtime.MemStats
	runtime.ReadMemStats(&mem)
	return Usage{
		CPU:       time.Duration(cpu.Utime.Nano() + cpu.Stime.Nano()),
		Allocs:    mem.Mallocs,
		Bytes:     mem.TotalAlloc,
		RSS:       rss,
		Anonymous: anonymous,
	}, nil
}

// add returns the sum of u and v. The memory peaks are added as if they had occurred at the same
// time.
func (u Usage) add(v Usage) Usage {
	return Usage{u.CPU + v.CPU, u.Allocs + v.Allocs, u.Bytes + v.Bytes, u.Flushes + v.Flushes, u.RSS + v.RSS, u.Anonymous + v.Anonymous}
}

// perOp returns the resource usage per operation. u is the usage before the operations, now is the
// usage after them, and ops is their number.
func (u Usage) perOp(now Usage, ops float64) Metrics {
	return Metrics{
		"cpu":    float64(now.CPU-u.CPU) / float64(time.Microsecond) / ops,
		"allocs": float64(now.Allocs-u.Allocs) / ops,
		"bytes":  float64(now.Bytes-u.Bytes) / ops,
		"rss":    mebibytes(now.RSS),
		"data":   mebibytes(now.Anonymous),
	}
}

func mebibytes(bytes uint64) float64 { return float64(bytes) / (1 << 20) }

// resident reads two values for this process from /proc: the peak resident memory, and the current
// resident memory that is not backed by files. The peak from getrusage is unsuitable, because a
// child inherits its parent's peak.
func resident() (peak, anonymous uint64, err error) {
	const name = "/proc/self/status"
	status, err := os.ReadFile(name)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, 0, nil
	}
	if err != nil {
		return 0, 0, fmt.Errorf("resident memory: %w", err)
	}
	for key, to := range map[string]*uint64{"VmHWM": &peak, "RssAnon": &anonymous} {
		_, line, found := strings.Cut(string(status), "\n"+key+":")
		line, _, _ = strings.Cut(line, " kB\n")
		kib, err := strconv.ParseUint(strings.TrimSpace(line), 10, 64)
		if !found || err != nil {
			return 0, 0, fmt.Errorf("resident memory: %s in %s: %w", key, name, err)
		}
		*to = kib << 10
	}
	return peak, anonymous, nil
}
