package logging

import (
	stdlog "log"
	"strings"

	"go.uber.org/zap"
)

// ErrorLog returns a logger for net/http. Most of its messages are about misbehaving clients. Only panics in handlers
// and errors of Accept matter to the operator.
func ErrorLog(log *zap.Logger) *stdlog.Logger {
	return stdlog.New(serverLog{log}, "", 0)
}

type serverLog struct{ log *zap.Logger }

func (l serverLog) Write(p []byte) (int, error) {
	text := strings.TrimSpace(string(p))
	switch {
	case strings.Contains(text, "panic serving"):
		l.log.Error("a request handler panicked", zap.String("text", text))
	case strings.Contains(text, "Accept error"):
		l.log.Warn("could not accept a connection; raise the open-file limit, or reduce the number of clients",
			zap.String("text", text))
	default:
		l.log.Debug("http", zap.String("text", text))
	}
	return len(p), nil
}
