package backup

import (
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

func withKeys(name string, keys int) string {
	return strings.Replace(name, "-keys-1-", fmt.Sprintf("-keys-%d-", keys), 1)
}

func intoWriter(uint64) (bool, error) { return true, nil }
func intoOther(uint64) (bool, error)  { return false, nil }

func chooseName(t *testing.T, o Opener, dir string) (string, error) {
	t.Helper()
	o.Skipped = func(error) {}
	s, err := o.Newest(t.Context(), dir)
	if err != nil {
		return "", err
	}
	must(t, s.Close())
	return filepath.Base(s.Name), nil
}

func TestChoiceOfBackup(t *testing.T) {
	regular := withKeys(named(2, "000100"), 100)
	half := withKeys(namedExtra(3, "000200"), 50)
	few := withKeys(namedExtra(3, "000200"), 49)
	fewRegular := withKeys(named(3, "000200"), 49)
	for name, row := range map[string]struct {
		o            Opener
		newest, want string
	}{
		"own":                      {Opener{RestoresInto: intoWriter}, half, regular},
		"own, with few keys":       {Opener{RestoresInto: intoWriter}, few, regular},
		"own, with a time":         {Opener{RestoresInto: intoWriter, To: time.Now()}, few, few},
		"another's":                {Opener{RestoresInto: intoOther}, half, half},
		"another's, and regular":   {Opener{RestoresInto: intoOther}, fewRegular, fewRegular},
		"nothing is being changed": {Opener{}, few, few},
	} {
		dir := t.TempDir()
		write(t, dir, withKeys(named(1, "000000"), 1000), regular, row.newest)
		if got, err := chooseName(t, row.o, dir); got != row.want {
			t.Errorf("%s: chose %q with error %v, want %s", name, got, err, row.want)
		}
	}
}

// Each of the two times in the error selects the backup that the error names with it.
func TestFewKeysNeedAChoice(t *testing.T) {
	dir := t.TempDir()
	names := []string{withKeys(named(1, "000000"), 101), withKeys(namedExtra(2, "000100"), 50)}
	write(t, dir, names...)
	o := Opener{RestoresInto: intoOther}
	_, err := chooseName(t, o, dir)
	choices := regexp.MustCompile(`--to (\S+), which uses (.+)`).FindAllStringSubmatch(fmt.Sprint(err), -1)
	if len(choices) != 2 {
		t.Fatalf("the error is %v, want two choices", err)
	}
	for i, choice := range choices {
		o.To, err = time.Parse(time.RFC3339, choice[1])
		must(t, err)
		if got, err := chooseName(t, o, dir); got != names[i] || got != filepath.Base(choice[2]) {
			t.Errorf("%s: chose %q with error %v, want %s", choice[0], got, err, names[i])
		}
	}
}

func TestNoChoiceWithoutTheCluster(t *testing.T) {
	dir := t.TempDir()
	write(t, dir, named(1, "000000"), namedExtra(2, "000100"))
	down := errors.New("no response")
	o := Opener{RestoresInto: func(uint64) (bool, error) { return false, down }}
	if got, err := chooseName(t, o, dir); !errors.Is(err, down) {
		t.Errorf("chose %q with error %v, want the cluster's error", got, err)
	}
}
