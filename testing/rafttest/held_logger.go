package rafttest

import (
	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft"
)

// heldLogger blocks every log call while its server is paused. A server logs before it steps down
// or campaigns, so blocking the log call keeps a paused server from doing either.
type heldLogger struct {
	hclog.Logger
	endpoint *endpoint
}

// held wraps l so that log calls block while the endpoint's server is paused.
func (e *endpoint) held(l hclog.Logger) hclog.Logger { return heldLogger{l, e} }

// loggerOf returns conf.Logger or, if that is nil, the default logger that raft would create.
func loggerOf(conf *raft.Config) hclog.Logger {
	if conf.Logger != nil {
		return conf.Logger
	}
	return hclog.New(&hclog.LoggerOptions{Name: "raft", Level: hclog.LevelFromString(conf.LogLevel), Output: conf.LogOutput})
}

func (l heldLogger) pass() { l.endpoint.paused.Pass(l.endpoint.closed) }

func (l heldLogger) Log(level hclog.Level, msg string, args ...any) {
	l.pass()
	l.Logger.Log(level, msg, args...)
}

func (l heldLogger) Trace(msg string, args ...any) { l.Log(hclog.Trace, msg, args...) }
func (l heldLogger) Debug(msg string, args ...any) { l.Log(hclog.Debug, msg, args...) }
func (l heldLogger) Info(msg string, args ...any)  { l.Log(hclog.Info, msg, args...) }
func (l heldLogger) Warn(msg string, args ...any)  { l.Log(hclog.Warn, msg, args...) }
func (l heldLogger) Error(msg string, args ...any) { l.Log(hclog.Error, msg, args...) }

func (l heldLogger) With(args ...any) hclog.Logger { return l.endpoint.held(l.Logger.With(args...)) }
func (l heldLogger) Named(name string) hclog.Logger {
	return l.endpoint.held(l.Logger.Named(name))
}
func (l heldLogger) ResetNamed(name string) hclog.Logger {
	return l.endpoint.held(l.Logger.ResetNamed(name))
}
