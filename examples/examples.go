// Package examples has a client program for each of several languages. `pontoon help LANGUAGE` and the console show
// them with the addresses of the cluster. The Go program uses package client; the others need no libraries.
package examples

import (
	"embed"
	"strings"
)

//go:embed pontoon.sh pontoon.py pontoon.mjs go/pontoon.go
var files embed.FS

// Endpoints are the addresses in the text of each program. Replace them with those of a cluster.
const Endpoints = "127.0.0.1:9121,127.0.0.1:12380,127.0.0.1:22380"

// Program is an example program.
type Program struct {
	Language string   `json:"language"` // "Python"
	Aliases  []string `json:"-"`        // other names, for `pontoon help`
	File     string   `json:"file"`     // the name for the file, without a directory
	Run      string   `json:"run"`      // the command that runs the file; its arguments follow
	Text     string   `json:"text"`
}

// WithEndpoints returns the text of the program with the addresses of a cluster.
func (p *Program) WithEndpoints(addresses []string) string {
	return strings.Replace(p.Text, Endpoints, strings.Join(addresses, ","), 1)
}

// Programs returns all programs.
func Programs() []Program {
	all := []Program{
		{"curl", []string{"sh", "bash", "shell"}, "pontoon.sh", "bash pontoon.sh", ""},
		{"Python", []string{"py", "python3"}, "pontoon.py", "python3 pontoon.py", ""},
		{"JavaScript", []string{"js", "node", "nodejs"}, "pontoon.mjs", "node pontoon.mjs", ""},
		{"Go", []string{"golang"}, "pontoon.go", "go run pontoon.go", ""},
	}
	for i := range all {
		file := all[i].File
		if strings.HasSuffix(file, ".go") {
			file = "go/" + file // a package of its own
		}
		text, err := files.ReadFile(file)
		if err != nil {
			panic(err) // panic: cannot happen, because the file is embedded
		}
		all[i].Text = string(text)
	}
	return all
}
