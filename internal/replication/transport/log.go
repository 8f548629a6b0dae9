package transport

import (
	"slices"
	"strings"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"pontoon/internal/base/flagname"
	"pontoon/internal/base/logging"
)

// rafthttpCore filters rafthttp's log. Like logging.RateLimited, it keeps only errors, except at debug level. The message
// about a peer of another cluster gets a hint, and becomes a warning, because every swap from etcd causes it. At every
// level, messages and errors pass through logging.Harmless.
type rafthttpCore struct {
	zapcore.Core
	logsConnections bool
	names           flagname.Style
}

func (t *Transport) filterLog(c zapcore.Core) zapcore.Core {
	return rafthttpCore{c, t.LogsConnections, t.Call.Names}
}

func (c rafthttpCore) With(fields []zapcore.Field) zapcore.Core {
	return rafthttpCore{c.Core.With(fields), c.logsConnections, c.names}
}

func (c rafthttpCore) Check(e zapcore.Entry, to *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	isWanted := e.Level >= zapcore.ErrorLevel || c.Enabled(zapcore.DebugLevel)
	isForLauncher := c.logsConnections && e.Message == logging.Connected
	if isWanted || isForLauncher || isAboutOtherCluster(e) {
		return to.AddCore(e, c)
	}
	return to
}

func (c rafthttpCore) Write(e zapcore.Entry, fields []zapcore.Field) error {
	if isAboutOtherCluster(e) {
		e.Level = zapcore.WarnLevel
		e.Message = "a peer has data from another cluster; if it still runs etcd, replace its binary with Pontoon; " +
			"otherwise, fix " + c.names.Flag("cluster") + " or --data-dir on one of the two"
	}
	e.Message = logging.Harmless(e.Message)

	fields = slices.Clone(fields)
	for i, f := range fields {
		if err, ok := f.Interface.(error); ok {
			fields[i] = zap.String(f.Key, logging.Harmless(err.Error()))
		}
	}
	c.Core.Check(e, nil).Write(fields...) // Check applies the level and the rate limit
	return nil
}

func isAboutOtherCluster(e zapcore.Entry) bool {
	return strings.HasSuffix(e.Message, "cluster ID mismatch")
}
