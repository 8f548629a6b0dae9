package main

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// writeLicenses writes Pontoon's license, followed by those of its dependencies. Most of these licenses require their
// text to be distributed with binaries. Dependencies with the same text share one copy.
func (g generator) writeLicenses() error {
	dirs, err := dependencies()
	if err != nil {
		return err
	}
	var texts []string
	owners := map[string][]string{} // by text
	for _, name := range slices.Sorted(maps.Keys(dirs)) {
		text, err := readLicense(dirs[name])
		if err != nil {
			return err
		}
		if owners[text] == nil {
			texts = append(texts, text)
		}
		owners[text] = append(owners[text], name)
	}

	all, err := os.ReadFile("LICENSE")
	if err != nil {
		return err
	}
	for _, text := range texts {
		all = fmt.Appendf(all, "\n%s\n%s\n\n%s", strings.Repeat("=", 80), strings.Join(owners[text], "\n"), text)
	}
	return g.write("LICENSE", all)
}

// dependencies returns the directories of Go and of each module linked into the binary on any platform, keyed by name.
func dependencies() (map[string]string, error) {
	const format = `{{if .Standard}}Go {{.Root}}{{else if not .Module.Main}}{{.Module.Path}} {{.Module.Dir}}{{end}}`
	dirs := map[string]string{}
	for _, system := range []string{"linux", "darwin", "windows"} {
		for _, arch := range []string{"amd64", "arm64"} {
			env := append(os.Environ(), "GOOS="+system, "GOARCH="+arch)
			list, err := output(env, "go", "list", "-deps", "-f", format, ".")
			if err != nil {
				return nil, err
			}
			for line := range strings.Lines(list) {
				name, dir, _ := strings.Cut(strings.TrimSpace(line), " ")
				dirs[name] = dir
			}
		}
	}
	return dirs, nil
}

func readLicense(dir string) (string, error) {
	files, err := filepath.Glob(filepath.Join(dir, "L[Ii][Cc][Ee][Nn][Ss][Ee]*"))
	if err != nil {
		return "", err
	}
	if len(files) == 0 {
		return "", fmt.Errorf("%s has no license file", dir)
	}
	text, err := os.ReadFile(files[0])
	return string(text), err
}
