package logging

import (
	"slices"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"pontoon/internal/base/config"
)

// adviceFields are the fields that may contain advice. Other fields contain data, such as keys, and are never changed.
var adviceFields = []string{"error", "hint", "reason"}

// Reworded returns a logger that passes the message and the fields "error", "hint" and "reason" through
// behavior.Reword. The core of log must filter only by level, so apply Reworded before Sampled.
func Reworded(log *zap.Logger, behavior config.Behavior) *zap.Logger {
	return log.WithOptions(zap.WrapCore(func(c zapcore.Core) zapcore.Core { return adviceCore{c, behavior} }))
}

type adviceCore struct {
	zapcore.Core
	behavior config.Behavior
}

func (c adviceCore) With(fields []zap.Field) zapcore.Core {
	return adviceCore{c.Core.With(c.reword(fields)), c.behavior}
}

func (c adviceCore) Check(e zapcore.Entry, to *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if !c.Enabled(e.Level) {
		return to
	}
	return to.AddCore(e, c)
}

func (c adviceCore) Write(e zapcore.Entry, fields []zap.Field) error {
	e.Message = c.behavior.Reword(e.Message)
	return c.Core.Write(e, c.reword(fields))
}

func (c adviceCore) reword(fields []zap.Field) []zap.Field {
	fields = slices.Clone(fields)
	for i, f := range fields {
		if !slices.Contains(adviceFields, f.Key) {
			continue
		}
		switch f.Type {
		case zapcore.StringType:
			fields[i].String = c.behavior.Reword(f.String)
		case zapcore.ErrorType:
			fields[i] = zap.String(f.Key, c.behavior.Reword(f.Interface.(error).Error()))
		}
	}
	return fields
}
