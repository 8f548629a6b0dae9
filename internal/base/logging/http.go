package logging

import (
	"errors"
	stdlog "log"
	"strings"
	"time"

	"go.uber.org/zap"
)

// ErrorLog returns a logger for net/http. Most of its messages are about misbehaving clients. Only panics in handlers
// and errors of Accept matter to the operator.
func ErrorLog(log *zap.Logger) *stdlog.Logger {
	return stdlog.New(serverLog{log}, "", 0)
}

var acceptTask = Task{
	Name:    "accept",
	Message: "could not accept a connection",
	Hint:    "raise the open-file limit, or reduce the number of clients",
	Expiry:  15 * time.Second,
}

type serverLog struct{ log *zap.Logger }

func (l serverLog) Write(p []byte) (int, error) {
	text := strings.TrimSpace(string(p))
	switch {
	case strings.Contains(text, "panic serving"):
		l.log.Error("a request handler panicked", zap.String("text", text))
	case strings.Contains(text, "Accept error"):
		cause, _, _ := strings.Cut(text, "; retrying in")
		acceptTask.Report(l.log, errors.New(cause))
	default:
		l.log.Debug("http", zap.String("text", text))
	}
	return len(p), nil
}
