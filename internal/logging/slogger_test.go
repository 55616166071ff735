package logging

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
)

// slogLines returns a logger with the given level, and a function that fetches the newly logged
// lines. The lines are JSON with the quotes and the timestamp removed.
func slogLines(level slog.Leveler) (hclog.Logger, func() string) {
	var out bytes.Buffer
	handler := slog.NewJSONHandler(&out, &slog.HandlerOptions{Level: level, ReplaceAttr: func(groups []string, a slog.Attr) slog.Attr {
		if len(groups) == 0 && a.Key == slog.TimeKey {
			return slog.Attr{}
		}
		return a
	}})
	return FromSlog(slog.New(handler)), func() string {
		defer out.Reset()
		return strings.ReplaceAll(strings.TrimSpace(out.String()), `"`, "")
	}
}

func TestSlogLogger(t *testing.T) {
	logger, lines := slogLines(slog.LevelDebug - 4)
	for _, tt := range []struct {
		name string
		log  func()
		want string
	}{
		{"levels", func() {
			logger.Trace("a")
			logger.Debug("b")
			logger.Info("c")
			logger.Warn("d")
			logger.Error("e")
			logger.Log(hclog.Warn, "f")
			logger.Log(hclog.Off, "g")
		}, "{level:DEBUG-4,msg:a}\n{level:DEBUG,msg:b}\n{level:INFO,msg:c}\n{level:WARN,msg:d}\n{level:ERROR,msg:e}\n{level:WARN,msg:f}"},
		{"values", func() { logger.Info("a", "n", 1, "error", errors.New("bad"), "f", hclog.Fmt("%d of %d", 1, 2)) },
			"{level:INFO,msg:a,n:1,error:bad,f:1 of 2}"},
		{"With", func() { logger.With("a", 1).With("b", 2).Info("x", "c", 3) }, "{level:INFO,msg:x,a:1,b:2,c:3}"},
		{"slog's own keys", func() { logger.With("source", 1).Info("x", "time", "1s", "level", 2, slog.Int("msg", 3)) },
			"{level:INFO,msg:x,source-value:1,time-value:1s,level-value:2,msg-value:3}"},
		{"repeated keys", func() { logger.With("id", 1).Named("raft").Info("x", "id", 2, "id", 3, "logger", 4) },
			"{level:INFO,msg:x,id:1,logger:raft,id-value:2,id-value-value:3,logger-value:4}"},
		{"Named", func() { logger.Named("raft").With("a", 1).Named("net").Info("x") }, "{level:INFO,msg:x,a:1,logger:raft.net}"},
		{"ResetNamed", func() { logger.Named("raft").ResetNamed("net").Info("x") }, "{level:INFO,msg:x,logger:net}"},
		{"StandardLogger", func() { logger.StandardLogger(nil).Print("[WARN] x") }, "{level:INFO,msg:[WARN] x}"},
		{"inferred", func() {
			l := logger.StandardLogger(&hclog.StandardLoggerOptions{InferLevels: true})
			l.Print("[ERR] x")
			l.Print("x [WARN] y")
			l.Print("[x] y")
		}, "{level:ERROR,msg:x}\n{level:INFO,msg:x [WARN] y}\n{level:INFO,msg:[x] y}"},
		{"behind a timestamp", func() {
			l := logger.StandardLogger(&hclog.StandardLoggerOptions{InferLevelsWithTimestamp: true})
			l.Print("2026/01/02 03:04:05 [DEBUG] x")
		}, "{level:DEBUG,msg:x}"},
		{"forced", func() {
			l := logger.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Warn})
			l.Print("[INFO] x")
		}, "{level:WARN,msg:x}"},
	} {
		tt.log()
		if got := lines(); got != tt.want {
			t.Errorf("%s:\n%s\nwant\n%s", tt.name, got, tt.want)
		}
	}
	if got := fmt.Sprint(logger.With("a", 1).Named("x").With("b", 2).ImpliedArgs()); got != "[a 1 b 2]" {
		t.Errorf("implied arguments: %s", got)
	}
}

// The logger uses the slog handler's level, and follows when that level changes.
func TestSlogLoggerLevel(t *testing.T) {
	var level slog.LevelVar
	logger, lines := slogLines(&level)
	enabled := func() []bool {
		return []bool{logger.IsTrace(), logger.IsDebug(), logger.IsInfo(), logger.IsWarn(), logger.IsError()}
	}
	for _, tt := range []struct {
		level slog.Level
		want  hclog.Level
		is    []bool
	}{
		{slog.LevelDebug - 4, hclog.Trace, []bool{true, true, true, true, true}},
		{slog.LevelInfo, hclog.Info, []bool{false, false, true, true, true}},
		{slog.LevelError, hclog.Error, []bool{false, false, false, false, true}},
		{slog.LevelError + 1, hclog.Off, []bool{false, false, false, false, false}},
	} {
		level.Set(tt.level)
		logger.SetLevel(hclog.Trace) // no effect
		if got := logger.GetLevel(); got != tt.want || !slices.Equal(enabled(), tt.is) {
			t.Errorf("at %v: %v, %v", tt.level, got, enabled())
		}
	}
	if logger.Error("x"); lines() != "" {
		t.Error("a line below the level is written")
	}
}

// The source location of a log line is the code that called the logger, not this adapter.
func TestSlogLoggerSource(t *testing.T) {
	var out bytes.Buffer
	logger := FromSlog(slog.New(slog.NewJSONHandler(&out, &slog.HandlerOptions{AddSource: true})))
	logger.Info("x")
	logger.Log(hclog.Info, "x")
	for line := range strings.Lines(out.String()) {
		var got struct{ Source slog.Source }
		if err := json.Unmarshal([]byte(line), &got); err != nil || !strings.HasSuffix(got.Source.Function, "TestSlogLoggerSource") {
			t.Errorf("%v: %s", err, line)
		}
	}
}
