package main

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// writeManPages writes a compressed man page for the command "pontoon PATH...", and for each of its subcommands.
func (g generator) writeManPages(path []string, summary string) error {
	help, err := g.pontoon(append(slices.Clone(path), "--help")...)
	if err != nil {
		return err
	}
	if len(path) == 0 { // the main help has only the basic flags
		flags, err := g.pontoon("help", "flags")
		if err != nil {
			return err
		}
		help += "\n" + flags
	}
	name := strings.Join(append([]string{"pontoon"}, path...), "-")
	page, commands := manPage(name, summary, help)
	var b bytes.Buffer
	compressed := gzip.NewWriter(&b)
	fmt.Fprintf(compressed, ".TH %s 1 %s \"pontoon %s\"\n%s", strings.ToUpper(name), g.date, g.version, page)
	if err := compressed.Close(); err != nil {
		return err
	}
	if err := g.write(name+".1.gz", b.Bytes()); err != nil {
		return err
	}
	if len(path) == 0 {
		commands = append(commands, command{"connection", "flags with which commands connect to a cluster"})
	}
	for _, c := range commands {
		if err := g.writeManPages(append(slices.Clone(path), c.name), c.summary); err != nil {
			return err
		}
	}
	return nil
}

// headings maps the headings in the output of pontoon help to those of man pages.
var headings = map[string]string{
	"Usage:":              "SYNOPSIS",
	"Available Commands:": "COMMANDS",
	"Flags:":              "OPTIONS",
	"Examples:":           "EXAMPLES",
}

// groupHeading matches the heading of a group of commands in the main help.
var groupHeading = regexp.MustCompile(`^[A-Z][a-z ]+ commands:$`)

// command is a line in a list of commands.
type command struct{ name, summary string }

var commandLine = regexp.MustCompile(`^  (?:pontoon )?([a-z]+) {2,}(.+)$`)

// manPage converts the output of pontoon help to the body of a man page, and returns the commands that it lists. Text
// under other headings becomes part of the description.
func manPage(name, summary, help string) (page string, commands []command) {
	sections := map[string][]string{}
	section := "DESCRIPTION"
	for line := range strings.Lines(help) {
		line = strings.TrimRight(line, " \n")
		if heading := headings[line]; heading != "" {
			section = heading
			continue
		}
		if line != "" && line[0] != ' ' {
			section = "DESCRIPTION"
		}
		if groupHeading.MatchString(line) {
			section = "COMMANDS"
		}
		sections[section] = append(sections[section], line)
		m := commandLine.FindStringSubmatch(line)
		if m != nil && section == "COMMANDS" {
			commands = append(commands, command{m[1], m[2]})
		}
	}
	var b strings.Builder
	fmt.Fprintf(&b, ".SH NAME\n%s \\- %s\n", roff(name), roff(summary))
	for _, section := range []string{"SYNOPSIS", "DESCRIPTION", "COMMANDS", "OPTIONS", "EXAMPLES"} {
		text := strings.Trim(strings.Join(sections[section], "\n"), "\n")
		if text != "" && text != summary {
			fmt.Fprintf(&b, ".SH %s\n.nf\n%s\n.fi\n", section, roff(text))
		}
	}
	fmt.Fprintf(&b, ".SH SEE ALSO\n%s\n", roff(seeAlso))
	return b.String(), commands
}

// seeAlso is the last section of each man page.
const seeAlso = "Pages such as docs/emergencies.md are in /usr/share/doc/pontoon and in the source repository."

// roff escapes a text, so that man shows it literally.
func roff(text string) string {
	text = strings.NewReplacer(`\`, `\e`, "-", `\-`, "'", `\(aq`, "`", `\(ga`, "^", `\(ha`, "~", `\(ti`).Replace(text)
	return strings.ReplaceAll("\n"+text, "\n.", "\n\\&.")[1:]
}
