package logging

import (
	"context"
	"fmt"
	"io"
	"log"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
)

// This file adapts a log/slog logger to the hclog.Logger interface.

// FromSlog returns an hclog.Logger that writes to the slog.Logger l.
func FromSlog(l *slog.Logger) hclog.Logger {
	return &logger{out: l, keys: []string{slog.TimeKey, slog.LevelKey, slog.MessageKey, slog.SourceKey}}
}

type logger struct {
	out     *slog.Logger // the destination, which already carries the implied arguments
	implied []any        // the arguments passed to With, for ImpliedArgs
	keys    []string     // the keys that every line has: slog's own, and those of implied
	name    string
}

// nameKey is the key of a logger's name.
const nameKey = "logger"

var levels = map[hclog.Level]slog.Level{
	hclog.Trace: slog.LevelDebug - 4,
	hclog.Debug: slog.LevelDebug,
	hclog.Info:  slog.LevelInfo,
	hclog.Warn:  slog.LevelWarn,
	hclog.Error: slog.LevelError,
}

// write logs a record whose source location is the code that called the logging method.
func (l *logger) write(level hclog.Level, msg string, args []any) {
	if !l.logs(level) {
		return
	}
	var caller [1]uintptr
	runtime.Callers(3, caller[:])
	r := slog.NewRecord(time.Now(), levels[level], msg, caller[0])
	if l.name != "" {
		args = slices.Concat([]any{nameKey, l.name}, args)
	}
	attrs, _ := l.attrsOf(args)
	r.AddAttrs(attrs...)
	_ = l.out.Handler().Handle(context.Background(), r) // slog ignores handler errors too
}

// attrsOf converts hclog's arguments, and returns all keys of a line that has them. A key that the
// line already has gets the suffix "-value". hclog reserves no key, whereas slog's handlers take
// any attribute "time" for the timestamp, and many parsers refuse a repeated key.
func (l *logger) attrsOf(args []any) (attrs []slog.Attr, keys []string) {
	attrs, keys = slog.Group("", formatted(args)...).Value.Group(), slices.Clone(l.keys)
	for i := range attrs {
		a := &attrs[i]
		for a.Key != "" && slices.Contains(keys, a.Key) { // slog inlines a group without a key
			a.Key += "-value"
		}
		keys = append(keys, a.Key)
	}
	return attrs, keys
}

// formatted returns a copy of args in which each hclog.Format value is rendered as a string.
func formatted(args []any) []any {
	args = slices.Clone(args)
	for i, arg := range args {
		if f, ok := arg.(hclog.Format); ok && len(f) > 0 {
			args[i] = fmt.Sprintf(fmt.Sprint(f[0]), f[1:]...)
		}
	}
	return args
}

func (l *logger) logs(level hclog.Level) bool {
	to, ok := levels[level]
	return ok && l.out.Enabled(context.Background(), to)
}

func (l *logger) Log(level hclog.Level, msg string, args ...any) {
	l.write(level, msg, args)
}
func (l *logger) Trace(msg string, args ...any) { l.write(hclog.Trace, msg, args) }
func (l *logger) Debug(msg string, args ...any) { l.write(hclog.Debug, msg, args) }
func (l *logger) Info(msg string, args ...any)  { l.write(hclog.Info, msg, args) }
func (l *logger) Warn(msg string, args ...any)  { l.write(hclog.Warn, msg, args) }
func (l *logger) Error(msg string, args ...any) { l.write(hclog.Error, msg, args) }

func (l *logger) IsTrace() bool { return l.logs(hclog.Trace) }
func (l *logger) IsDebug() bool { return l.logs(hclog.Debug) }
func (l *logger) IsInfo() bool  { return l.logs(hclog.Info) }
func (l *logger) IsWarn() bool  { return l.logs(hclog.Warn) }
func (l *logger) IsError() bool { return l.logs(hclog.Error) }

func (l *logger) ImpliedArgs() []any { return l.implied }

func (l *logger) With(args ...any) hclog.Logger {
	attrs, keys := l.attrsOf(args)
	return &logger{slog.New(l.out.Handler().WithAttrs(attrs)), slices.Concat(l.implied, args), keys, l.name}
}

func (l *logger) Name() string { return l.name }

func (l *logger) Named(name string) hclog.Logger {
	if l.name != "" {
		name = l.name + "." + name
	}
	return l.ResetNamed(name)
}

func (l *logger) ResetNamed(name string) hclog.Logger {
	return &logger{l.out, l.implied, l.keys, name}
}

func (l *logger) SetLevel(hclog.Level) {}

func (l *logger) GetLevel() hclog.Level {
	for level := hclog.Trace; level <= hclog.Error; level++ {
		if l.logs(level) {
			return level
		}
	}
	return hclog.Off
}

func (l *logger) StandardLogger(opts *hclog.StandardLoggerOptions) *log.Logger {
	return log.New(l.StandardWriter(opts), "", 0)
}

func (l *logger) StandardWriter(opts *hclog.StandardLoggerOptions) io.Writer {
	if opts == nil {
		opts = &hclog.StandardLoggerOptions{}
	}
	return &lineWriter{l, *opts}
}

// lineWriter logs each Write as one message, which is how package log writes its lines.
type lineWriter struct {
	to   *logger
	opts hclog.StandardLoggerOptions
}

func (w *lineWriter) Write(line []byte) (int, error) {
	text, level := strings.TrimRight(string(line), " \t\n"), hclog.Info
	if w.opts.InferLevels || w.opts.InferLevelsWithTimestamp || w.opts.ForceLevel != hclog.NoLevel {
		text, level = cutLevel(text, w.opts.InferLevelsWithTimestamp)
	}
	if w.opts.ForceLevel != hclog.NoLevel {
		level = w.opts.ForceLevel
	}
	w.to.write(level, text, nil)
	return len(line), nil
}

// cutLevel splits a level prefix like [WARN] off a line. If timestamp is set, the prefix may follow
// a timestamp.
func cutLevel(line string, timestamp bool) (text string, level hclog.Level) {
	before, rest, _ := strings.Cut(line, "[")
	name, text, found := strings.Cut(rest, "]")
	if name == "ERR" {
		name = "ERROR"
	}
	if level = hclog.LevelFromString(name); !found || level == hclog.NoLevel || before != "" && !timestamp {
		return line, hclog.Info
	}
	return strings.TrimSpace(text), level
}
