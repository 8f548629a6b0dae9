package keyfiles

import (
	"bytes"
	"cmp"
	"crypto/sha1"
	"crypto/sha256"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// eolReport is what git ls-files --eol says about a file.
type eolReport struct {
	// index and file describe the content in the index and on the disk: lf, crlf, mixed, none, or binary.
	index, file string
	// rule is what Git makes of the attributes and of core.autocrlf: text, text=auto, -text, or "" if there is none.
	rule string
	// eol is lf or crlf if the rule fixes the line endings of each checkout, and otherwise "".
	eol string
}

// binary is Git's word for content that is not text.
const binary = "-text"

var (
	eolLine = regexp.MustCompile(`(?s)^i/(\S*) +w/(\S*) +attr/(\S*)(?: eol=(\w+))? *\t(.*)$`)
	// anyCRLF matches CRLF, also in UTF-16 and UTF-32.
	anyCRLF = regexp.MustCompile(`\r\x00*\n`)
)

var (
	errOnlyLineEndings = errors.New("only its line endings differ from Git's; run git config core.autocrlf true, or git add to keep them")
	errNotPlainText    = errors.New("its right line endings are unknown, because Git converts them although the file was committed " +
		"as binary or with mixed ones, or has a filter, an encoding or an $Id$\n" +
		"mark it as -text in .gitattributes; then run git add --renormalize if the file is right, " +
		"or check it out again if the commit is")
)

// value returns the value of a file that Git has listed, given its content on the disk.
//
// It undoes the CRLF that Git adds to a checkout on Windows, and never adds a CR. The value of an unchanged file is its
// content or that of the index, which the object ID proves. Only uncommitted plain text is converted, and only if git add
// would do the same; onConversion is then called. A file whose right bytes are unknown is refused.
func (e *entry) value(content []byte, onConversion func()) ([]byte, error) {
	if err := e.checkFilter(); err != nil {
		return nil, err
	}
	if !anyCRLF.Match(content) || e.hasInIndex(content) {
		return content, nil
	}

	report, err := e.git.report(e.name)
	if err != nil {
		return nil, err
	}
	isRewritten := e.isRewritten(content)
	if isRewritten {
		report.file = report.index // Git converts the rewritten content, and only the index has that
	}

	withLF := bytes.ReplaceAll(content, []byte("\r\n"), []byte("\n"))
	switch {
	case report.rule == "" && e.hasInIndex(withLF): // an edit, or a checkout from Windows that is read in WSL or in a container
		return nil, errOnlyLineEndings
	case report.rule == "text" && report.index == binary: // the checkout or git add may have damaged it
		return nil, errNotPlainText
	case !report.isConvertedText():
		return content, nil
	case report.eol == "crlf", report.eol == "lf" && isRewritten: // a checkout has these bytes on every system
		return content, nil
	case e.hasInIndex(withLF):
		return withLF, nil
	case isRewritten, report.index == "mixed": // it may be unchanged, although it matches nothing in the index
		return nil, errNotPlainText
	}
	onConversion()
	return withLF, nil
}

// isConvertedText reports whether the file is text in which git add replaces CRLF with LF.
func (r eolReport) isConvertedText() bool {
	isCommittedWithCRLF := r.index == "crlf" || r.index == "mixed"
	converts := r.rule == "text" || (r.rule == "text=auto" && !isCommittedWithCRLF)
	return converts && r.file != binary
}

// isRewritten reports whether Git changes more than the line endings between the file and the index.
func (e *entry) isRewritten(content []byte) bool {
	hasID := e.attribute("ident") != "" && bytes.Contains(content, []byte("$Id:"))
	return hasID || e.attribute("filter") != "" || e.attribute("working-tree-encoding") != ""
}

// attribute returns the value of one of the file's attributes, or "" if it is unspecified or unset.
func (e *entry) attribute(name string) string {
	if value := e.git.attributes[[2]string{e.name, name}]; value != "unset" {
		return value
	}
	return ""
}

// checkFilter fails if the file names a filter that Git has no command for. Git then checks out what was committed, which
// may be encrypted.
func (e *entry) checkFilter() error {
	filter := e.attribute("filter")
	hasCommand := func(kind string) bool { return e.git.config["filter."+filter+"."+kind] != "" }
	if filter == "" || filter == "set" || slices.ContainsFunc([]string{"smudge", "clean", "process"}, hasCommand) {
		return nil
	}
	return fmt.Errorf("its Git filter %q is not set up, so the file may still be encrypted\n"+
		"set up the filter, and check the file out again; if it needs none, mark it as -filter in .git/info/attributes", filter)
}

// hasInIndex reports whether Git's index has this content for the file, with either of its hash functions.
func (e *entry) hasInIndex(content []byte) bool {
	blob := fmt.Appendf(nil, "blob %d\x00%s", len(content), content)
	return strings.Contains(e.state, fmt.Sprintf("%x", sha1.Sum(blob))) ||
		strings.Contains(e.state, fmt.Sprintf("%x", sha256.Sum256(blob)))
}

// defaultRule returns the rule for files whose attributes give none. Git's report omits it.
func (c *checkout) defaultRule() string {
	if slices.Contains([]string{"", "0", "false", "no", "off"}, strings.ToLower(c.config["core.autocrlf"])) {
		return ""
	}
	return "text=auto"
}

// report returns what Git says about a file. The first call asks about all files, for which Git reads each of them from
// the disk and from the index. Naming only some would take time proportional to their number times the index's size.
func (c *checkout) report(name string) (eolReport, error) {
	if c.reports == nil {
		args := []string{"ls-files", "-z", "--eol", "--cached"}
		if c.hasOthers {
			args = append(args, "--others", "--exclude-standard")
		}
		c.reports = map[string]eolReport{}
		for _, item := range c.git(nil, args...) {
			if fields := eolLine.FindStringSubmatch(item); fields != nil {
				rule := cmp.Or(fields[3], c.defaultRule())
				c.reports[fields[5]] = eolReport{index: fields[1], file: fields[2], rule: rule, eol: fields[4]}
			}
		}
	}
	if c.err != nil {
		return eolReport{}, c.err
	}
	if c.reports[name].file == "" {
		return eolReport{}, errors.New("git no longer finds it; retry when the checkout has stopped changing")
	}
	return c.reports[name], nil
}
