package load

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"runtime/pprof"
)

// startProfiles starts the profiles that o names. The returned function stops them and writes their
// files.
func startProfiles(o Options) (stop func() error, err error) {
	stopCPU, err := startCPUProfile(o.CPUProfile)
	if err != nil {
		return nil, err
	}
	if o.MemProfile != "" {
		runtime.MemProfileRate = memProfileRate
	}
	return func() error {
		return errors.Join(stopCPU(), writeMemProfile(o.MemProfile))
	}, nil
}

func startCPUProfile(name string) (stop func() error, err error) {
	if name == "" {
		return func() error { return nil }, nil
	}
	file, err := os.Create(name)
	if err != nil {
		return nil, fmt.Errorf("CPU profile: %w", err)
	}
	if err := pprof.StartCPUProfile(file); err != nil {
		return nil, fmt.Errorf("CPU profile: %w", errors.Join(err, file.Close()))
	}
	return func() error {
		pprof.StopCPUProfile()
		return file.Close()
	}, nil
}

// memProfileRate is the number of allocated bytes between two samples of the memory profile. This
// rate yields enough samples in a run of a few seconds.
const memProfileRate = 64 << 10

// withoutMemProfile turns memory profiling off until the measurement starts, so that the profile
// excludes the set-up.
func withoutMemProfile() { runtime.MemProfileRate = 0 }

func writeMemProfile(name string) error {
	if name == "" {
		return nil
	}
	// Reset the rate only after writing the profile, because pprof scales the samples by the rate.
	defer withoutMemProfile()
	runtime.GC() // Allocations appear in the profile only after a garbage collection.
	file, err := os.Create(name)
	if err != nil {
		return fmt.Errorf("memory profile: %w", err)
	}
	if err := pprof.Lookup("allocs").WriteTo(file, 0); err != nil {
		return fmt.Errorf("memory profile: %w", errors.Join(err, file.Close()))
	}
	return file.Close()
}
