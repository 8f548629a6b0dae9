package keyfiles

import (
	"bytes"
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
	// rule is what Git makes of all attributes: "", -text, text or text=auto. The last two may be followed by eol=lf or
	// eol=crlf.
	rule string
}

// binary is Git's word for content that is not text, and for the rule that turns conversion off.
const binary = "-text"

var (
	eolLine = regexp.MustCompile(`(?s)^i/(\S*) +w/(\S*) +attr/([^\t]*?) *\t(.*)$`)
	// encodedCRLF matches CRLF, also in UTF-16 and UTF-32.
	encodedCRLF = regexp.MustCompile(`\r\x00*\n`)
)

var (
	errOnlyLineEndings = errors.New("only its line endings differ from Git's; run git config core.autocrlf true, or git add to keep them")
	errDamaged         = errors.New("it was committed as binary or with mixed line endings, but an attribute now tells Git to convert " +
		"it\nmark it as -text in .gitattributes, and check it out again")
	errRewritten = errors.New("it has a filter, an encoding or an $Id$, and its line endings depend on the system\n" +
		"set eol=lf, eol=crlf or -text for it in .gitattributes, and check it out again")
)

// value returns the value of a file that Git has listed, given its content on the disk.
//
// Its purpose is to undo the CRLF that Git adds to a checkout on Windows. If the file is unchanged in Git, the result is
// its content or that of the index, which the object ID proves. Other content is converted only if Git reports that it is
// text and has a rule for conversion; onConversion is then called. No CR is ever added.
func (e *entry) value(content []byte, onConversion func()) ([]byte, error) {
	if err := e.checkFilter(); err != nil {
		return nil, err
	}
	withLF := bytes.ReplaceAll(content, []byte("\r\n"), []byte("\n"))
	hasEncoding := e.attribute("working-tree-encoding") != ""
	hasCRLF := len(withLF) < len(content) || (hasEncoding && encodedCRLF.Match(content))
	if !hasCRLF || e.hasInIndex(content) {
		return content, nil
	}

	report, err := e.git.report(e.name)
	if err != nil {
		return nil, err
	}
	mode, eol, _ := strings.Cut(report.rule, " eol=")
	isOff := mode == "" && !e.git.hasAutoCRLF()
	isForced := mode == "text" // otherwise, Git spares binary files, and those with CRLF in the index
	isBinary := report.file == binary && !hasEncoding
	isSpared := !isForced && (isBinary || report.index == "crlf" || report.index == "mixed")

	// If a forced rule came after the commit, a checkout may have turned each LF of such a file into CRLF.
	hasOnlyCRLF := len(content)-len(withLF) == bytes.Count(content, []byte("\n"))
	isIrreversible := report.index == binary || (report.index == "mixed" && eol != "crlf")
	mayBeDamaged := isForced && hasOnlyCRLF && isIrreversible && !hasEncoding

	// Git converts what it has made of such a file, so the report and the object ID say little about the file itself.
	hasFilter := e.attribute("filter") != ""
	hasID := e.attribute("ident") != "" && bytes.Contains(content, []byte("$Id:"))
	isRewritten := hasFilter || hasEncoding || hasID

	isCommittedWithLF := e.hasInIndex(withLF)
	switch {
	case isOff && isCommittedWithLF: // an edit, or a checkout from Windows that is read in WSL or in a container
		return nil, errOnlyLineEndings
	case isOff, mode == binary, isSpared, eol == "crlf" && !mayBeDamaged: // the same on all systems
		return content, nil
	case isCommittedWithLF:
		return withLF, nil
	case mayBeDamaged:
		return nil, errDamaged
	case isBinary, isRewritten && eol == "lf", hasFilter && report.index == binary: // the last is typical of git-crypt
		return content, nil
	case isRewritten:
		return nil, errRewritten
	}
	onConversion()
	return withLF, nil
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

// hasAutoCRLF reports whether the configuration gives the rule text=auto to files that have none. The report omits that.
func (c *checkout) hasAutoCRLF() bool {
	return !slices.Contains([]string{"", "0", "false", "no", "off"}, strings.ToLower(c.config["core.autocrlf"]))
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
				c.reports[fields[4]] = eolReport{index: fields[1], file: fields[2], rule: fields[3]}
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
