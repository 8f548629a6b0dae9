package main

import (
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/goreleaser/nfpm/v2"
	_ "github.com/goreleaser/nfpm/v2/deb" // registers the format
	_ "github.com/goreleaser/nfpm/v2/rpm"
)

// packages writes a Debian and an RPM package. The program here runs on this machine: its output becomes man pages and
// completions.
func (r *release) packages(system, program, here string) error {
	_, arch, _ := strings.Cut(system, "/")
	files := filepath.Join(r.work, "package-"+arch)
	if err := os.CopyFS(files, os.DirFS(filepath.Join(r.sources, "deploy", "package"))); err != nil {
		return err
	}
	if err := errors.Join(r.copyUnit(files), r.writeManPages(files, here)); err != nil {
		return err
	}
	licenses, err := r.licenses(program)
	if err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(files, "LICENSE"), licenses, 0o644); err != nil {
		return err
	}
	for _, shell := range []string{"bash", "fish", "zsh"} {
		script, err := runHere(here, "completion", shell)
		if err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(files, "completion."+shell), []byte(script), 0o644); err != nil {
			return err
		}
	}

	if err := os.Chdir(files); err != nil { // nfpm.yaml has relative names
		return err
	}
	variables := map[string]string{"PROGRAM": program, "ARCH": arch, "VERSION": r.version, "MAINTAINER": r.author}
	for _, format := range []string{"deb", "rpm"} {
		config, err := nfpm.ParseFileWithEnvMapping("nfpm.yaml", func(name string) string { return variables[name] })
		if err != nil {
			return err
		}
		info, err := config.Get(format)
		if err != nil {
			return err
		}
		info.MTime = r.time
		packager, err := nfpm.Get(format)
		if err != nil {
			return err
		}
		name := packager.ConventionalFileName(info)
		var b bytes.Buffer
		if err := packager.Package(info, &b); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		if err := r.write(name, b.Bytes()); err != nil {
			return err
		}
	}
	return nil
}

// copyUnit copies the systemd unit, and adapts it: deploy/pontoon.service is for programs installed by hand.
func (r *release) copyUnit(dir string) error {
	text, err := os.ReadFile(filepath.Join(r.sources, "deploy", "pontoon.service"))
	if err != nil {
		return err
	}
	const manual, packaged = "ExecStart=/usr/local/bin/pontoon ", "ExecStart=/usr/bin/pontoon "
	if !bytes.Contains(text, []byte(manual)) {
		return fmt.Errorf("deploy/pontoon.service does not contain %q", manual)
	}
	text = bytes.Replace(text, []byte(manual), []byte(packaged), 1)
	return os.WriteFile(filepath.Join(dir, "pontoon.service"), text, 0o644)
}

// runHere runs a command of pontoon without any variables, which could change its output.
func runHere(program string, args ...string) (string, error) {
	cmd := exec.Command(program, args...)
	cmd.Env = []string{}
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("pontoon %s: %w", strings.Join(args, " "), err)
	}
	return string(out), nil
}

// writeManPages writes a compressed man page for pontoon and for each of its commands.
func (r *release) writeManPages(dir, program string) error {
	man := filepath.Join(dir, "man")
	if err := os.Mkdir(man, 0o755); err != nil {
		return err
	}
	var write func(command []string, summary string) error
	write = func(command []string, summary string) error {
		help, err := runHere(program, append(slices.Clone(command), "--help")...)
		if err != nil {
			return err
		}
		name := strings.Join(append([]string{"pontoon"}, command...), "-")
		var b bytes.Buffer
		compressed := gzip.NewWriter(&b)
		fmt.Fprintf(compressed, ".TH %s 1 %s \"pontoon %s\"\n", strings.ToUpper(name), r.time.Format("2006-01-02"), r.version)
		page, commands := manPage(name, summary, help)
		if _, err := compressed.Write([]byte(page)); err != nil {
			return err
		}
		if err := compressed.Close(); err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(man, name+".1.gz"), b.Bytes(), 0o644); err != nil {
			return err
		}
		for _, c := range commands {
			if err := write(append(command[:len(command):len(command)], c.name), c.summary); err != nil {
				return err
			}
		}
		return nil
	}
	return write(nil, "replicated key-value store")
}
