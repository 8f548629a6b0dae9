package main

import (
	"cmp"
	"crypto/sha256"
	"debug/buildinfo"
	"encoding/json"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
)

// component is a CycloneDX component.
type component struct {
	Type    string `json:"type"`
	Name    string `json:"name"`
	Version string `json:"version"`
	PURL    string `json:"purl"`
}

func module(kind, path, version string) component {
	return component{kind, path, version, packageURL(path, version)}
}

func packageURL(path, version string) string {
	return "pkg:golang/" + path + "@" + url.QueryEscape(version)
}

// writeBOM writes the list of all modules that the programs were built from.
func (r *release) writeBOM(programs map[string]string) error {
	var parts []component
	for _, program := range programs {
		info, err := buildinfo.ReadFile(program)
		if err != nil {
			return err
		}
		parts = append(parts, module("library", "std", strings.TrimPrefix(info.GoVersion, "go")))
		for _, m := range info.Deps {
			parts = append(parts, module("library", m.Path, m.Version))
		}
	}
	slices.SortFunc(parts, func(a, b component) int { return cmp.Compare(a.PURL, b.PURL) })
	return r.writeJSON("sbom.json", map[string]any{
		"bomFormat":   "CycloneDX",
		"specVersion": "1.6",
		"version":     1,
		"metadata":    map[string]any{"component": module("application", r.module, r.version)},
		"components":  slices.Compact(parts),
	})
}

// writeProvenance writes an in-toto statement with SLSA provenance: which commit and Go version, and which command,
// produced the other files. https://slsa.dev/spec/v1.0/provenance describes the fields.
func (r *release) writeProvenance() error {
	type object = map[string]any
	var subject []object
	for _, name := range r.files {
		sum, err := r.sum(name)
		if err != nil {
			return err
		}
		subject = append(subject, object{"name": name, "digest": object{"sha256": sum}})
	}
	builder := packageURL(r.module+"/tools/release", r.version)
	return r.writeJSON("provenance.json", object{
		"_type":         "https://in-toto.io/Statement/v1",
		"subject":       subject,
		"predicateType": "https://slsa.dev/provenance/v1",
		"predicate": object{
			"buildDefinition": object{
				"buildType":          builder,
				"externalParameters": object{"command": "go run -C tools ./release"},
				"resolvedDependencies": []object{
					{"uri": packageURL(r.module, r.version), "digest": object{"gitCommit": r.commit}},
					{"uri": packageURL("std", strings.TrimPrefix(runtime.Version(), "go"))},
				},
			},
			"runDetails": object{"builder": object{"id": builder}},
		},
	})
}

func (r *release) writeJSON(name string, v any) error {
	b, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		return err
	}
	return r.write(name, append(b, '\n'))
}

func (r *release) sum(name string) (string, error) {
	b, err := os.ReadFile(filepath.Join(r.dist, name))
	return fmt.Sprintf("%x", sha256.Sum256(b)), err
}

const sumsFile = "SHA256SUMS"

// writeSums writes the checksums of all files in the format of sha256sum -c.
func (r *release) writeSums() error {
	var sums strings.Builder
	for _, name := range r.files {
		sum, err := r.sum(name)
		if err != nil {
			return err
		}
		fmt.Fprintf(&sums, "%s  %s\n", sum, name)
	}
	return r.write(sumsFile, []byte(sums.String()))
}

// offline is a configuration of cosign that uses no services: the key alone proves who signed.
const offline = `{"mediaType": "application/vnd.dev.sigstore.signingconfig.v0.2+json", "rekorTlogConfig": {}, "tsaConfig": {}}`

// sign signs the checksums, and so all files, if COSIGN_KEY is set: to a file, the URI of a key management system, or
// env://NAME for a key in a variable.
func (r *release) sign() error {
	key := os.Getenv("COSIGN_KEY")
	if key == "" {
		return nil
	}
	config := filepath.Join(r.work, "signing.json")
	if err := os.WriteFile(config, []byte(offline), 0o600); err != nil {
		return err
	}
	sums := filepath.Join(r.dist, sumsFile)
	cmd := exec.Command("cosign", "sign-blob", "--yes", "--key", key, "--signing-config", config,
		"--bundle", sums+".sigstore.json", sums)
	cmd.Stderr = os.Stderr
	return cmd.Run()
}
