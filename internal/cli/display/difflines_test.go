package display

import (
	"strings"
	"testing"
)

func TestDifferentLinesLookDifferent(t *testing.T) {
	for _, test := range []struct{ removed, added, want string }{
		{`C:\new "\u00a0"`, "a\tb", `-C:\new "\u00a0"` + "\n+a\tb"},
		{"  a: 1", "    a: 1", "-  a: 1\n+    a: 1"},
		{"東京", "京都", "-東京\n+京都"},
		{`\u00a0`, "\u00a0", `-\u00a0` + "\n" + `+⟨\u00a0⟩`},
		{`⟨\r⟩`, "\r", `-⟨\u27e8⟩\r⟩` + "\n" + `+⟨\r⟩`},
		{"a", "a\ufe0f\u3164", "-a\n" + `+a⟨\ufe0f⟩⟨\u3164⟩`},
		{"a", "a ", "-a\n+a \n" + `Note: "a" becomes "a "`},
		{"\ta", "    a", "-\ta\n+    a\n" + `Note: "\ta" becomes "    a"`},
		{"é", "e\u0301", "-é\n+e\u0301\n" + `Note: "\u00e9" becomes "e\u0301"`},
		{"bank", "b\u0430nk", "-bank\n+b\u0430nk\n" + `Note: "bank" becomes "b\u0430nk"`},
	} {
		if got := strings.Join(DiffLines([]string{"-" + test.removed, "+" + test.added}), "\n"); got != test.want {
			t.Errorf("%+q and %+q are shown as\n%s\nwant\n%s", test.removed, test.added, got, test.want)
		}
	}
}

func TestSimilarLinesApart(t *testing.T) {
	for _, lines := range []string{"-a |+new|+a", "-old|-a |+a", "+a| same|-a "} {
		got := DiffLines(strings.Split(lines, "|"))
		if want := `Note: "a " becomes "a"`; len(got) != 4 || got[3] != want {
			t.Errorf("%q is shown as %q, want %s at the end", lines, got, want)
		}
	}
}

func TestPrintableKey(t *testing.T) {
	for key, want := range map[string]string{
		"p/é b":     "p/é b",
		`p/\u00a0`:  `p/\u00a0`,
		"p/\u00a0":  `"p/\u00a0"`,
		"p/e\u0301": `"p/e\u0301"`,
		"p/a ":      `"p/a "`,
		"p/\xff":    `"p/\xff"`,
		`"p/a "`:    `"\"p/a \""`,
	} {
		if got := Key(key); got != want {
			t.Errorf("%+q is shown as %s, want %s", key, got, want)
		}
	}
}
