package config

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/agnivade/levenshtein"
	"github.com/spf13/pflag"

	"pontoon/internal/base/flagname"
	"pontoon/internal/base/textfile"
)

// This file parses command lines with pflag, and explains errors in them. The server and the commands share most of
// this code, so that both accept the same spellings and return the same errors.

// parseFlags parses the arguments of a program that takes only flags. It prints nothing, not even for --help.
func parseFlags(fs *pflag.FlagSet, args []string, names flagname.Style) error {
	fs.SetInterspersed(false)
	fs.Usage = func() {}
	if err := fs.Parse(DoubleDash(fs, args)); err != nil {
		return explainFlagError(fs, err, names)
	}
	if fs.NArg() == 0 {
		return nil
	}

	unexpected := len(args) - fs.NArg() // the index at which parsing stopped
	if unexpected == 0 {
		return fmt.Errorf("unexpected argument %q: only flags are allowed", args[0])
	}
	return fmt.Errorf("unexpected argument %q after %q: quote values that contain spaces, "+
		"and pass no value to a boolean flag", fs.Arg(0), args[unexpected-1])
}

// DoubleDash returns args with two dashes before each long flag. With one, pflag would read -id as -i -d.
func DoubleDash(fs *pflag.FlagSet, args []string) []string {
	args = slices.Clone(args)
	for i := 0; i < len(args) && args[i] != "--"; i++ {
		flag, isFlag := strings.CutPrefix(args[i], "-")
		if !isFlag {
			continue
		}
		flag = strings.TrimPrefix(flag, "-")
		name, _, hasValue := strings.Cut(flag, "=")
		f := fs.Lookup(name)
		looksLong := len(name) > 1 && unicode.IsLetter(rune(name[0])) && fs.ShorthandLookup(name[:1]) == nil
		if f != nil || looksLong {
			args[i] = "--" + flag
		}
		needsValue := f != nil && f.NoOptDefVal == "" // boolean flags do not
		if needsValue && !hasValue {
			i++ // the next argument is its value, which may start with a dash
		}
	}
	return args
}

// MisspelledFlagError is the error for an unknown flag that resembles a known one. Its text is a question.
type MisspelledFlagError struct{ name, closest string }

func (e *MisspelledFlagError) Error() string {
	return "unknown flag --" + e.name + "; did you mean --" + e.closest + "?"
}

// ExplainFlagError rewrites a pflag error to say what would be valid. It returns other errors unchanged.
func ExplainFlagError(fs *pflag.FlagSet, err error) error {
	return explainFlagError(fs, err, flagname.Pontoon)
}

func explainFlagError(fs *pflag.FlagSet, err error, names flagname.Style) error {
	if unknown, ok := errors.AsType[*pflag.NotExistError](err); ok {
		var all []string
		fs.VisitAll(func(f *pflag.Flag) { all = append(all, f.Name) })
		name := unknown.GetSpecifiedName()
		if closest := closestWord(name, all); closest != "" {
			return &MisspelledFlagError{name: name, closest: closest}
		}
		if letters := unknown.GetSpecifiedShortnames(); letters != "" { // such as a negative number
			return errors.New("unknown flag -" + letters)
		}
		return errors.New("unknown flag --" + name)
	}
	if invalid, ok := errors.AsType[*pflag.InvalidValueError](err); ok {
		f := invalid.GetFlag()
		cause := invalid.Unwrap()
		numberErr, isNumberErr := errors.AsType[*strconv.NumError](cause)
		switch {
		case f.Value.Type() == "bool":
			cause = errors.New("must be true or false")
		case f.Value.Type() == "duration":
			cause = errors.New("must be a duration such as 100ms, 5s or 30d")
		case isNumberErr:
			cause = numberErr.Err // omits the name of the strconv function
		}
		return fmt.Errorf("invalid value %q for %s: %w", invalid.GetValue(), names.Flag(f.Name), cause)
	}
	return err
}

// Variable returns the name of the environment variable that can replace a flag.
func Variable(flag string) string { return flagname.Variable(flag) }

var strayCharacters = regexp.MustCompile(`^".*"$|^'.*'$|^\s|\s$|^` + textfile.ByteOrderMark)

// SetFromVariable sets a flag to the value of its environment variable, unless the value is empty or the command
// line has the flag. It rejects stray characters that editors and docker --env-file leave around a value, because they
// could silently select the wrong directory. Stripping them would silently change the directory of a member that
// already runs with them.
func SetFromVariable(fs *pflag.FlagSet, flag, value string) error {
	return setFromVariable(fs, flag, value, flagname.Pontoon)
}

func setFromVariable(fs *pflag.FlagSet, flag, value string, names flagname.Style) error {
	if value == "" || fs.Changed(flag) {
		return nil
	}
	if strayCharacters.MatchString(value) { // the error omits the value, which may be a secret
		return fmt.Errorf("%s has quotes, whitespace, a carriage return or a byte order mark around its value; "+
			"remove them, and save the environment file with Unix line endings", Variable(flag))
	}
	if fs.Lookup(flag).Value.Type() == "bool" { // systemd's spellings, which pflag does not know
		spellings := map[string]string{"yes": "true", "on": "true", "no": "false", "off": "false"}
		value = cmp.Or(spellings[strings.ToLower(value)], value)
	}
	if err := fs.Set(flag, value); err != nil {
		return fmt.Errorf("%s: %w", Variable(flag), explainFlagError(fs, err, names))
	}
	return nil
}

// closestWord returns the word that is most similar to name, and the shortest one if there are several. It returns ""
// if no word is similar. words must not be empty.
func closestWord(name string, words []string) string {
	distance := func(word string) int {
		d := levenshtein.ComputeDistance(name, word)
		if extends(word, name) || extends(name, word) { // such as data for data-dir
			return min(d, 1)
		}
		return d
	}
	closest := slices.MinFunc(words, func(a, b string) int {
		return cmp.Or(cmp.Compare(distance(a), distance(b)), cmp.Compare(len(a), len(b)))
	})
	if distance(closest) > max(len(name)/2, 1) {
		return ""
	}
	return closest
}

// extends reports whether s starts or ends with part.
func extends(s, part string) bool { return strings.HasPrefix(s, part) || strings.HasSuffix(s, part) }
