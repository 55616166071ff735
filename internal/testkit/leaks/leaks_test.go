package leaks

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"
)

// tests is a fake testing.M that runs a function.
type tests func() int

func (f tests) Run() int { return f() }

// hidden blocks a deliberately leaked goroutine. The tests look for this function's name in the
// reported stacks.
func hidden(begun, end chan struct{}) { close(begun); <-end }

// leave leaks a goroutine until end is closed. It returns once the goroutine has entered the
// function hidden.
func leave(end chan struct{}) {
	begun := make(chan struct{})
	go hidden(begun, end)
	<-begun
}

func TestMainOfTestsThatLeak(t *testing.T) {
	end := make(chan struct{})
	var out bytes.Buffer
	code := run(tests(func() int { leave(end); leave(end); return 0 }), time.Millisecond, &out)
	if code != 1 || strings.Count(out.String(), "leaks.hidden(") != 2 || !strings.Contains(out.String(), "left 2 goroutines") {
		t.Errorf("unexpected exit code %d or output:\n%s", code, out.String())
	}
	out.Reset()
	if code := run(tests(func() int { return 0 }), time.Millisecond, &out); code != 0 || out.Len() > 0 {
		t.Errorf("goroutines from before the tests were reported as leaks: exit code %d:\n%s", code, out.String())
	}
	close(end)
}

// A goroutine that ends within the grace period is not reported as a leak.
func TestMainWaits(t *testing.T) {
	end := make(chan struct{})
	var out bytes.Buffer
	code := run(tests(func() int {
		leave(end)
		time.AfterFunc(20*time.Millisecond, func() { close(end) })
		return 0
	}), gracePeriod, &out)
	if code != 0 {
		t.Errorf("unexpected exit code %d or output:\n%s", code, out.String())
	}
}

// When tests fail, their exit code is kept and no leak is reported.
func TestMainOfTestsThatFail(t *testing.T) {
	end := make(chan struct{})
	defer close(end)
	var out bytes.Buffer
	if code := run(tests(func() int { leave(end); return 2 }), time.Millisecond, &out); code != 2 || out.Len() > 0 {
		t.Errorf("unexpected exit code %d or output:\n%s", code, out.String())
	}
}

// recorder is a fake test that records errors and cleanups instead of failing.
type recorder struct {
	testing.TB
	cleanups []func()
	text     string
}

func (r *recorder) Helper()          {}
func (r *recorder) Failed() bool     { return false }
func (r *recorder) Cleanup(f func()) { r.cleanups = append(r.cleanups, f) }
func (r *recorder) Errorf(format string, args ...any) {
	r.text += fmt.Sprintf(format, args...)
}

func TestCheck(t *testing.T) {
	end := make(chan struct{})
	old := make(chan struct{})
	defer close(old)
	leave(old)
	r := &recorder{}
	check(r, time.Millisecond)
	leave(end)
	for _, f := range r.cleanups {
		f()
	}
	if !strings.HasPrefix(r.text, "1 goroutines are still running") || !strings.Contains(r.text, "leaks.hidden(") {
		t.Errorf("the check made an unexpected report: %q", r.text)
	}
	close(end)

	r = &recorder{}
	Check(r)
	done := make(chan struct{})
	go close(done)
	for _, f := range r.cleanups {
		f()
	}
	if r.text != "" {
		t.Errorf("the check made an unexpected report: %q", r.text)
	}
}
