//go:build long

package shell

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

var binaryWords = []string{"a\nb", "\xff';echo ran;#", "\x1b7\\", "\u0085ä"}

// textWords returns words that shells could misread, including all pairs of special characters.
func textWords() []string {
	words := []string{
		"", "app/color", "--prefix", `x\';echo ran;#`, `x" & echo ran & "`, "$(echo ran)", "%self", "%PATH%", "=ls",
		"-a.b", "-a:b", "a,b", "{a,b}", "0x10", "1kb", "1.0", "007", "6-8", `C:\my files\`, "\ufeffa",
	}
	const special = "a !\"#$%&'()*+,-./:;<=>?@[\\]^`{|}~ä‘’‚‛“”„–"
	for _, first := range special {
		words = append(words, string(first))
		for _, second := range special {
			words = append(words, string(first)+string(second))
		}
	}
	return words
}

// Each shell passes the quoted words to a program unchanged.
func TestRealShells(t *testing.T) {
	text := textWords()
	all := slices.Concat(text, binaryWords)
	for _, test := range []struct {
		shell string
		quote func(string) string
		words []string
	}{
		{"bash", Quote, all},
		{"zsh", Quote, all},
		{"dash", Quote, text},
		{"fish", Quote, text},
		{"pwsh", quoteWindows, text},
	} {
		t.Run(test.shell, func(t *testing.T) {
			script := `env printf '%s\000' ` + strings.Join(quoteAll(test.words, test.quote), " ")
			checkOutput(t, test.shell, "script.ps1", script, test.words)
		})
	}
}

// The console quotes words in the same way as this package.
func TestConsoleQuotes(t *testing.T) {
	source, err := os.ReadFile("../../frontend/console/ui/quote.js")
	if err != nil {
		t.Fatal(err)
	}
	text := textWords()
	var encoded [][]byte
	for _, word := range slices.Concat(text, binaryWords) {
		encoded = append(encoded, []byte(word))
	}
	list, err := json.Marshal(encoded)
	if err != nil {
		t.Fatal(err)
	}

	script := string(source) + `for (const isWindows of [false, true])
		for (const word of ` + string(list) + `) process.stdout.write(quote(atob(word), isWindows) + '\0');`
	binary := quoteAll(binaryWords, Quote)
	want := slices.Concat(quoteAll(text, Quote), binary, quoteAll(text, quoteWindows), binary)
	checkOutput(t, "node", "script.mjs", script, want)
}

func quoteAll(words []string, quote func(string) string) (quoted []string) {
	for _, word := range words {
		quoted = append(quoted, quote(word))
	}
	return quoted
}

// checkOutput runs a script, which must print each word in want, followed by a zero byte.
func checkOutput(t *testing.T, interpreter, file, script string, want []string) {
	t.Helper()
	if _, err := exec.LookPath(interpreter); err != nil {
		t.Skip("needs", interpreter)
	}
	cmd := exec.Command(interpreter, "./"+file)
	cmd.Dir = t.TempDir()
	cmd.Env = append(os.Environ(), "HOME="+cmd.Dir, "LC_ALL=C.UTF-8")
	if err := os.WriteFile(filepath.Join(cmd.Dir, file), []byte(script), 0o600); err != nil {
		t.Fatal(err)
	}
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s failed: %v\n%.1000s", interpreter, err, out)
	}
	rest := string(out)
	for _, word := range want {
		var got string
		got, rest, _ = strings.Cut(rest, "\x00")
		if got != word {
			t.Fatalf("%s printed %q, want %q", interpreter, got, word)
		}
	}
}
