// Command manifests validates a file of Kubernetes manifests against the types of the Kubernetes API. Unknown fields,
// duplicate fields and wrong types are errors.
//
//	go -C tools run ./manifests ../deploy/kubernetes.yaml
package main

import (
	"errors"
	"fmt"
	"os"
	"strings"

	apps "k8s.io/api/apps/v1"
	core "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"
	policy "k8s.io/api/policy/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
)

func main() {
	if err := check(os.Args[1]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func check(file string) error {
	scheme := runtime.NewScheme()
	err := errors.Join(
		apps.AddToScheme(scheme), core.AddToScheme(scheme), networking.AddToScheme(scheme), policy.AddToScheme(scheme))
	b, rerr := os.ReadFile(file)
	if err = errors.Join(err, rerr); err != nil {
		return err
	}
	decoder := serializer.NewCodecFactory(scheme, serializer.EnableStrict).UniversalDeserializer()
	for i, doc := range strings.Split(string(b), "\n---\n") {
		_, kind, derr := decoder.Decode([]byte(doc), nil, nil)
		if derr != nil {
			err = errors.Join(err, fmt.Errorf("%s, manifest %d: %w", file, i+1, derr))
			continue
		}
		fmt.Println(kind.Kind, "ok")
	}
	return err
}
