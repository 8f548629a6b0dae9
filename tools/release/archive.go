package main

import (
	"archive/tar"
	"archive/zip"
	"bytes"
	"compress/flate"
	"compress/gzip"
	"debug/buildinfo"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strings"
)

// archive writes the archive for a system: a program that needs no other file, and the licenses.
func (r *release) archive(system, program string) error {
	binary, err := os.ReadFile(program)
	if err != nil {
		return err
	}
	licenses, err := r.licenses(program)
	if err != nil {
		return err
	}
	name := fmt.Sprintf("pontoon-%s-%s", r.version, strings.ReplaceAll(system, "/", "-"))
	var b bytes.Buffer
	if strings.HasPrefix(system, "windows/") {
		err = r.zip(&b, binary, licenses)
		name += ".zip"
	} else {
		err = r.tar(&b, binary, licenses)
		name += ".tar.gz"
	}
	return errors.Join(err, r.write(name, b.Bytes()))
}

func (r *release) tar(w io.Writer, binary, licenses []byte) error {
	compressed, err := gzip.NewWriterLevel(w, gzip.BestCompression)
	if err != nil {
		return err
	}
	archive := tar.NewWriter(compressed)
	for _, f := range []struct {
		name    string
		mode    int64
		content []byte
	}{{"pontoon", 0o755, binary}, {"LICENSE", 0o644, licenses}} {
		header := &tar.Header{Name: f.name, Mode: f.mode, Size: int64(len(f.content)), ModTime: r.time}
		if err := archive.WriteHeader(header); err != nil {
			return err
		}
		if _, err := archive.Write(f.content); err != nil {
			return err
		}
	}
	return errors.Join(archive.Close(), compressed.Close())
}

func (r *release) zip(w io.Writer, binary, licenses []byte) error {
	archive := zip.NewWriter(w)
	archive.RegisterCompressor(zip.Deflate, func(w io.Writer) (io.WriteCloser, error) {
		return flate.NewWriter(w, flate.BestCompression)
	})
	for _, f := range []struct {
		name    string
		content []byte
	}{{"pontoon.exe", binary}, {"LICENSE.txt", licenses}} {
		file, err := archive.CreateHeader(&zip.FileHeader{Name: f.name, Method: zip.Deflate, Modified: r.time})
		if err != nil {
			return err
		}
		if _, err := file.Write(f.content); err != nil {
			return err
		}
	}
	return archive.Close()
}

// licenses returns the license of Pontoon, followed by those of everything that the program contains. Most of them
// require that programs are distributed with their text.
func (r *release) licenses(program string) ([]byte, error) {
	info, err := buildinfo.ReadFile(program)
	if err != nil {
		return nil, err
	}
	dirs := map[string]string{"": r.sources, "Go": runtime.GOROOT()}
	names := []string{"", "Go"}
	for _, m := range info.Deps {
		dir, err := output("go", "list", "-C", r.sources, "-m", "-f", "{{.Dir}}", m.Path)
		if err != nil {
			return nil, err
		}
		dirs[m.Path] = dir
		names = append(names, m.Path)
	}
	var texts []string
	owners := map[string][]string{} // of each text
	for _, name := range names {
		files, err := filepath.Glob(filepath.Join(dirs[name], "L[Ii][Cc][Ee][Nn][Ss][Ee]*"))
		if err != nil {
			return nil, err
		}
		if len(files) == 0 {
			return nil, fmt.Errorf("%s has no license file", name)
		}
		text, err := os.ReadFile(files[0])
		if err != nil {
			return nil, err
		}
		if owners[string(text)] == nil {
			texts = append(texts, string(text))
		}
		owners[string(text)] = append(owners[string(text)], name)
	}
	var all bytes.Buffer
	for i, text := range texts {
		if i > 0 {
			fmt.Fprintf(&all, "\n%s\n%s\n\n", strings.Repeat("=", 80), strings.Join(owners[text], "\n"))
		}
		all.WriteString(text)
	}
	return all.Bytes(), nil
}
