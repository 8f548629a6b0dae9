package config

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"go.uber.org/zap/zapcore"
)

// logLevel is a flag value: those of zap's levels that a member supports.
type logLevel struct{ *zapcore.Level }

func (l logLevel) Set(s string) error {
	if err := l.Level.Set(s); err != nil || *l.Level < zapcore.DebugLevel || *l.Level > zapcore.ErrorLevel {
		return errors.New("must be debug, info, warn or error")
	}
	return nil
}

func (logLevel) Type() string { return "level" }

// decimal is a flag value: a number without leading zeros. pflag's own types would read 010 as 8.
type decimal[T int | uint64] struct{ to *T }

func (d decimal[T]) String() string { return fmt.Sprint(*d.to) }

func (decimal[T]) Type() string { return "number" }

func (d decimal[T]) Set(s string) error {
	n, err := strconv.ParseUint(s, 10, 64)
	if err != nil || strconv.FormatUint(n, 10) != s || T(n) < 0 {
		return errors.New("must be a decimal number without a sign or leading zeros")
	}
	*d.to = T(n)
	return nil
}

// byteSize is a flag value: a number of bytes, with an optional suffix KiB, MiB or GiB.
type byteSize int64

func (b *byteSize) String() string {
	n := int64(*b)
	for _, u := range []struct {
		size int64
		name string
	}{{1 << 30, "GiB"}, {1 << 20, "MiB"}, {1 << 10, "KiB"}} {
		if n != 0 && n%u.size == 0 {
			return strconv.FormatInt(n/u.size, 10) + u.name
		}
	}
	return strconv.FormatInt(n, 10)
}

func (*byteSize) Type() string { return "size" }

func (b *byteSize) Set(s string) error {
	unit := int64(1)
	for name, u := range map[string]int64{"KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30} {
		if rest, ok := strings.CutSuffix(s, name); ok {
			s, unit = rest, u
		}
	}
	n, err := strconv.ParseInt(s, 10, 64)
	if err != nil || n < 0 || n > (1<<62)/unit {
		return errors.New("must be a size such as 65536, 512KiB or 64MiB")
	}
	*b = byteSize(n * unit)
	return nil
}
