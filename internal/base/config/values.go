package config

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/spf13/pflag"
	"go.uber.org/zap/zapcore"
)

// logLevel is a flag value: those of zap's levels that a member supports.
type logLevel struct{ *zapcore.Level }

func (l logLevel) Set(s string) error {
	err := l.Level.Set(s)
	if err != nil || *l.Level < zapcore.DebugLevel || *l.Level > zapcore.ErrorLevel {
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
	hasLeadingZeros := strconv.FormatUint(n, 10) != s
	overflows := T(n) < 0
	if err != nil || hasLeadingZeros || overflows {
		return errors.New("must be a decimal number without a sign or leading zeros")
	}
	*d.to = T(n)
	return nil
}

// DurationVar is like fs.DurationVar, but the flag has the syntax of ParseDuration.
func DurationVar(fs *pflag.FlagSet, p *time.Duration, name string, value time.Duration, usage string) {
	*p = value
	flag := fs.VarPF((*duration)(p), name, "", usage)
	if value == 0 {
		flag.DefValue = "0" // the help omits this default, but not "0s"
	}
}

// ParseDuration is like time.ParseDuration, but s may start with a whole number of days, as in 30d or 1d12h.
func ParseDuration(s string) (time.Duration, error) {
	if number, rest, hasDays := strings.Cut(s, "d"); hasDays {
		days, err := strconv.ParseUint(number, 10, 32)
		if err != nil {
			return 0, fmt.Errorf("invalid number of days in %q", s)
		}
		s = fmt.Sprintf("%dh%s", 24*days, rest)
	}
	return time.ParseDuration(s)
}

// duration is the value of a flag defined by DurationVar.
type duration time.Duration

func (d *duration) String() string {
	const day = duration(24 * time.Hour)
	if *d > 0 && *d%day == 0 {
		return fmt.Sprintf("%dd", *d/day)
	}
	return time.Duration(*d).String()
}

func (*duration) Type() string { return "duration" }

func (d *duration) Set(s string) error {
	parsed, err := ParseDuration(s)
	*d = duration(parsed)
	return err
}

// SizeVar is like fs.Int64Var, for a number of bytes with an optional unit.
func SizeVar(fs *pflag.FlagSet, p *int64, name string, value int64, usage string) {
	*p = value
	fs.Var((*byteSize)(p), name, usage)
}

// byteSize is a flag value: a number of bytes with an optional unit, in either case. MiB and Mi are binary units, and MB
// and M are decimal ones. Members compare the results of String, so its format must not change.
type byteSize int64

var sizeUnits = []string{"", "KiB", "MiB", "GiB"} // each is 1024 times the previous one

const maxByteSize = 1 << 62

func (b *byteSize) String() string {
	n := int64(*b)
	unit := 0
	for n != 0 && n%1024 == 0 && unit+1 < len(sizeUnits) {
		n /= 1024
		unit++
	}
	return strconv.FormatInt(n, 10) + sizeUnits[unit]
}

func (*byteSize) Type() string { return "size" }

func (b *byteSize) Set(s string) error {
	// ParseBytes would read 1,5GiB as 15 GiB, and 65.536 as 65 bytes.
	hasUnit := strings.ContainsAny(strings.ToLower(s), "kmgtpe")
	if strings.Contains(s, ",") || (strings.Contains(s, ".") && !hasUnit) {
		return errors.New("the separator is ambiguous; write a size such as 65536 or 1.5GiB")
	}
	n, err := humanize.ParseBytes(strings.TrimPrefix(s, "+"))
	if err != nil || n > maxByteSize {
		return errors.New("must be a size such as 65536, 512KiB, 64MB or 1.5GiB")
	}
	*b = byteSize(n)
	return nil
}
