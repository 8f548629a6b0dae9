package lint

import (
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"pontoon/internal/testing/effort"
)

// People copy commands from documents, examples, help texts and the console into scripts. There, a failed request must
// not look like a success, and must not replace an earlier backup.
func TestCommandsAreSafeInScripts(t *testing.T) {
	effort.Sequential(t)
	t.Chdir(root)
	// These commands check the result in another way.
	exceptions := []string{
		`done < <(curl -sSiN`,                           // reads the status line
		`curl -s -m 8 -o /dev/null -H 'Prefer: wait=5'`, // only waits, and the next request reports any error
		`REVISION=$(pontoon get --json "$0" | jq`,       // the next line exits if the result is empty
		`--tokens > "$admin"`,                           // writes a new file
	}
	requests := 0
	for _, file := range filesForUsers(t) {
		for _, command := range commandsIn(file, read(t, file)) {
			requests += len(request.FindAllString(command, -1))
			isException := slices.ContainsFunc(exceptions, func(e string) bool { return strings.Contains(command, e) })
			if problem := scriptProblem(command); problem != "" && !isException {
				t.Errorf("%s has the command %q, want one that is safe in a script: %s", file, command, problem)
			}
		}
	}
	if requests < 300 {
		t.Errorf("found %d requests, want at least 300", requests)
	}
}

func TestScriptProblem(t *testing.T) {
	for _, row := range []struct{ file, text, want string }{
		{"a.sh", `curl -X PUT -d 'a > b | c' $P/key # 204 | 201`, ""},
		{"a.sh", `code=$(curl -o body -w '%{http_code}' $P/key)`, ""},
		{"a.sh", `curl -fsS $P/metrics | grep leader`, ""},
		{"a.sh", `curl -s $P/metrics | grep leader`, needsFail},
		{"a.sh", `echo "$(curl -d '{ -f }' $P/key)"`, needsFail},
		{"a.sh", "curl --fail-with-body \\\n  --retry 5 $P/key", needsFail},
		{"a.sh", `curl $P/key > file && rm -f other`, needsFail},
		{"a.sh", `curl -X PUT $P/key && rm file`, needsFail},
		{"a.sh", `curl --fail-with-body -X PUT $P/key && rm file`, ""},
		{"a.sh", `curl $P/key>file`, needsFail},
		{"a.sh", `X=$( sudo curl $P/key )`, needsFail},
		{"a.sh", "X=`curl $P/key`", needsFail},
		{"a.sh", `curl -so file $P/key`, needsFail},
		{"a.sh", `until timeout 5 curl -s $P/readyz; do sleep 1; done`, needsFail},
		{"a.sh", `ID=$(curl -f $P/key | sed 1d)`, hidesStatus},
		{"a.sh", "curl -f $P/key |\n  jq . |\n  curl -f -d @- $Q", hidesStatus},
		{"a.sh", `etcdctl get a | jq . > file`, hidesStatus},
		{"a.sh", `pontoon backup - | psql`, hidesStatus},
		{"a.sh", `pontoon backup - | gzip > a.tmp && mv a.tmp a.gz`, unverified},
		{"a.sh", `curl -f -H 'Accept: application/x-ndjson' $P/v1/kv -o a.tmp && mv a.tmp a`, unverified},
		{"a.sh", `pontoon --endpoints $P backup --stale - > a`, replacesFile},
		{"a.sh", `pontoon backup - | tee a | pontoon verify -`, replacesFile},
		{"a.sh", `pontoon token create web > web.token`, replacesFile},
		{"a.sh", `curl -f -H 'Accept: application/x-ndjson' $P/v1/kv -o backup`, replacesFile},
		{"a.sh", `pontoon backup - > a.tmp; mv a.tmp a`, replacesFile},
		{"a.sh", `(umask 077; pontoon backup - > a.tmp) && pontoon verify a.tmp && mv a.tmp a`, ""},
		{"a.md", "Use `curl --retry`, or wait.", needsFail},
		{"a.md", "| `curl $P` | a table |", ""},
		{"a.md", "```sh\npontoon backup - > a\n```", replacesFile},
		{"a.go", `Example: "  pontoon ls\n  pontoon backup - > a",`, replacesFile},
		{"a.js", `const option = plain ? '' : ' -o FILE';`, needsFail},
	} {
		got := ""
		for _, command := range commandsIn(row.file, row.text) {
			got += scriptProblem(command)
		}
		if got != row.want {
			t.Errorf("the problem of %s in %s is %q, want %q", row.text, row.file, got, row.want)
		}
	}
}

const (
	needsFail    = "curl exits with status 0 after an error response; add -f"
	hidesStatus  = "the pipeline hides a failed request; save the response first, and continue with &&"
	replacesFile = "a failure replaces the earlier file; write NAME.tmp, and rename it after &&"
	unverified   = "the backup may be incomplete; check its last line before you rename it"
)

var (
	request     = regexp.MustCompile(`\b(curl |etcdctl |pontoon (--[a-z-]+ )?[a-zA-Z0-9$])`)
	quoted      = regexp.MustCompile(`'[^']*'|"[^"]*"`)
	pipeline    = regexp.MustCompile(`^(.*?)(&&|\|\||[;)]|$)`)
	captures    = regexp.MustCompile("([$<]\\(|=`|\\b(if|while|until) )[\\w !]*$") // matches the text before the request
	backup      = regexp.MustCompile(`^pontoon [^|&;]*\bbackup\b[^|&;]* - |application/x-ndjson`)
	newSecret   = regexp.MustCompile(`^pontoon token (create|update) `)
	savesOutput = regexp.MustCompile(`[^2]>|\| *tee | (-[a-zA-Z]*[oO]\b|--output|--remote-name)`)
	failFlag    = regexp.MustCompile(` (-[a-zA-Z]*f[a-zA-Z]*|--fail)( |$)`)
	writesTemp  = regexp.MustCompile(`\.tmp\)? +&&`)
	discards    = strings.NewReplacer(" -o /dev/null", "", " > /dev/null", "", " >/dev/null", "")
)

// scriptProblem returns why a command is not safe in a script, or an empty string.
func scriptProblem(command string) string {
	for _, at := range request.FindAllStringIndex(command, -1) {
		if problem := requestProblem(command[:at[0]], command[at[0]:]); problem != "" {
			return problem
		}
	}
	return ""
}

// requestProblem checks the request at the start of text. before is the part of the command that precedes it.
func requestProblem(before, text string) string {
	unquoted := discards.Replace(quoted.ReplaceAllString(text, "WORD"))
	match := pipeline.FindStringSubmatch(unquoted)
	stages := strings.Split(match[1], "|")
	isPiped := len(stages) > 1
	isSaved := savesOutput.MatchString(match[1])

	isCurl := strings.HasPrefix(text, "curl ")
	usesResponse := isPiped || isSaved || captures.MatchString(before) || strings.Contains(stages[0], " --retry")
	ignoresError := (match[2] == "&&" || match[2] == "||") && !strings.Contains(stages[0], " --fail-with-body")
	checksResponse := failFlag.MatchString(stages[0]) || strings.Contains(text, "%{http_code}")
	if isCurl && (usesResponse || ignoresError) && !checksResponse {
		return needsFail
	}

	isBackup := backup.MatchString(text)
	isVerified := strings.Contains(text, " verify ") || strings.Contains(text, `"end"`)
	if isSaved && (isBackup || newSecret.MatchString(text)) && !writesTemp.MatchString(unquoted) {
		return replacesFile
	}
	if isSaved && isBackup && !isVerified {
		return unverified
	}

	// A pipeline has the exit status of its last command. grep fails on empty input, and pontoon verify fails on
	// incomplete input.
	last := strings.TrimSpace(stages[len(stages)-1])
	noticesFailure := strings.HasPrefix(last, "grep ") || strings.Contains(text, "pontoon verify")
	keepsResult := isCurl || isBackup || isSaved || strings.HasSuffix(before, "=$(") || strings.HasPrefix(last, "curl ")
	if isPiped && keepsResult && !noticesFailure {
		return hidesStatus
	}
	return ""
}

var (
	inlineCode   = regexp.MustCompile("`([^`]+)`")
	comment      = regexp.MustCompile(`(?m)(^|[ \t]+)# .*$`)
	continuation = regexp.MustCompile(`(?:\\|( \|| \|\|| &&))\n\s*`)
	curlOptions  = regexp.MustCompile(`' (-[^']*)'`) // the console appends such strings to curlCommand()
)

// commandsIn returns the lines of a file that may contain commands, each joined with its continuation lines.
func commandsIn(file, text string) []string {
	switch filepath.Ext(file) {
	case ".md":
		parts := strings.Split(text, "```")
		for i := 0; i < len(parts); i += 2 { // the parts between the code blocks
			spans := inlineCode.FindAllString(strings.ReplaceAll(parts[i], "\n", " "), -1)
			parts[i] = strings.ReplaceAll(strings.Join(spans, "\n"), "`", "")
		}
		text = strings.Join(parts, "\n")
	case ".js":
		text = curlOptions.ReplaceAllString(text, "\ncurl $1\n")
		text = strings.ReplaceAll(text, "${curlCommand()}", "curl ")
	}
	text = strings.ReplaceAll(text, `\n `, "\n") // in string literals
	text = comment.ReplaceAllString(text, "")
	return strings.Split(continuation.ReplaceAllString(text, "$1 "), "\n")
}

// filesForUsers returns the files whose commands users can see.
func filesForUsers(t *testing.T) (files []string) {
	extensions := []string{".md", ".go", ".js", ".html", ".json", ".py", ".sh", ".txt", ".yaml", ".service"}
	for _, dir := range []string{"api", "client", "deploy", "docs", "examples", "internal", "pontoontest"} {
		err := filepath.WalkDir(dir, func(file string, _ fs.DirEntry, err error) error {
			files = append(files, file)
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, pattern := range []string{"*.md", "*.go"} {
		found, err := filepath.Glob(pattern)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, found...)
	}
	return slices.DeleteFunc(files, func(file string) bool {
		isTest := strings.HasSuffix(file, "_test.go") || strings.Contains(file, "testdata")
		return isTest || !slices.Contains(extensions, filepath.Ext(file))
	})
}
