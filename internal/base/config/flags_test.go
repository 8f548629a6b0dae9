package config

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"pontoon/internal/base/flagname"
)

func testFlags() *pflag.FlagSet {
	fs := pflag.NewFlagSet("", pflag.ContinueOnError)
	fs.Int("id", 1, "")
	fs.Bool("join", false, "")
	fs.BoolP("long", "l", false, "")
	fs.Duration("heartbeat", 0, "")
	fs.String("data-dir", "", "")
	return fs
}

func TestParseFlags(t *testing.T) {
	for args, want := range map[string]string{
		"":                         "",
		"-id=2 -join --data-dir x": "",
		"-data-dir -id":            "", // a value that looks like a flag
		"-l --join=false":          "",
		"--help":                   pflag.ErrHelp.Error(),
		"-help":                    pflag.ErrHelp.Error(),
		"-h":                       pflag.ErrHelp.Error(),
		"-host x":                  "unknown flag --host",
		"-i=2":                     "unknown flag --i; did you mean --id?",
		"--id":                     "flag needs an argument: --id",
		"--id x":                   `invalid value "x" for --id: invalid syntax`,
		"--join=yes":               `invalid value "yes" for --join: must be true or false`,
		"--heartbeat 1":            `invalid value "1" for --heartbeat: must be a duration such as 100ms, 5s or 30d`,
		"x":                        `unexpected argument "x": only flags are allowed`,
		"--join true --data-dir x": `unexpected argument "true" after "--join": quote values that contain spaces, ` +
			"and pass no value to a boolean flag",
		"---id 1": "bad flag syntax: ---id",
	} {
		got := ""
		if err := parseFlags(testFlags(), strings.Fields(args), flagname.Pontoon); err != nil {
			got = err.Error()
			if want == "" {
				t.Errorf("%q: the error is %q, want none", args, got)
				continue
			}
		}
		if got != want {
			t.Errorf("%q: the error is %q, want %q", args, got, want)
		}
	}
}

// The command line takes precedence over the environment, even if the variable is invalid.
func TestSetFromVariable(t *testing.T) {
	for value, want := range map[string]bool{"yes": true, "On": true, "true": true, "1": true, "no": false, "OFF": false} {
		fs := pflag.NewFlagSet("", pflag.ContinueOnError)
		replace := fs.Bool("replace", !want, "")
		if err := SetFromVariable(fs, "replace", value); err != nil || *replace != want {
			t.Errorf("PONTOON_REPLACE=%s: %v, %v", value, *replace, err)
		}
	}
	fs := testFlags()
	if err := parseFlags(fs, []string{"--id", "2"}, flagname.Pontoon); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(SetFromVariable(fs, "id", "x"), SetFromVariable(fs, "data-dir", "d")); err != nil {
		t.Error(err)
	}
	if fs.Lookup("id").Value.String() != "2" || fs.Lookup("data-dir").Value.String() != "d" {
		t.Errorf("got %s", fs.FlagUsages())
	}
	want := `PONTOON_HEARTBEAT: invalid value "1" for --heartbeat: must be a duration such as 100ms, 5s or 30d`
	if err := SetFromVariable(fs, "heartbeat", "1"); err == nil || err.Error() != want {
		t.Errorf("got %v, want %s", err, want)
	}
}

func TestDoubleDash(t *testing.T) {
	for args, want := range map[string]string{
		"-id 1 -join --long -l": "--id 1 --join --long -l",
		"-data-dir -join -join": "--data-dir -join --join",
		"x -5 - -id=1 -- -id":   "x -5 - --id=1 -- -id",
		"-unknown -lx":          "--unknown -lx",
	} {
		if got := DoubleDash(testFlags(), strings.Fields(args)); !slices.Equal(got, strings.Fields(want)) {
			t.Errorf("%q: %q, want %q", args, got, want)
		}
	}
}

func TestClosest(t *testing.T) {
	words := []string{"cluster", "data-dir", "id", "join", "listen-client", "port"}
	for word, want := range map[string]string{
		"datadir": "data-dir",
		"data":    "data-dir",
		"dir":     "data-dir",
		"node-id": "id",
		"clutser": "cluster",
		"ports":   "port",
		"listen":  "listen-client",
		"jion":    "join",
		"verbose": "",
	} {
		if got := closestWord(word, words); got != want {
			t.Errorf("%s: %s, want %s", word, got, want)
		}
	}
}
