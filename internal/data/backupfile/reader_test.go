package backupfile

import (
	"os"
	"strings"
	"testing"
)

// The error for a file from another store names a section that exists.
func TestForeignFileRefersToRecipe(t *testing.T) {
	const section = "Import from etcd or Consul"
	_, err := Verify(strings.NewReader(`[{"Key": "a", "Value": "Yg=="}]` + "\n"))
	if err == nil || !strings.Contains(err.Error(), section) {
		t.Errorf("Verify returned %v, want an error that mentions %q", err, section)
	}

	recipes, err := os.ReadFile("../../../docs/recipes.md")
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(string(recipes), "## "+section+"\n") {
		t.Errorf("docs/recipes.md has no section %q", section)
	}
}

func TestReaderNamesByteOrderMark(t *testing.T) {
	_, err := NewReader(strings.NewReader("\ufeff"+`{"key":"k","value":"v"}`), Options{Limits: StoredLimits}).Next()
	if want := "byte order mark"; err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("reading the first line returns %v, want an error with %q", err, want)
	}
}
