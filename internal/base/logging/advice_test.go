package logging

import (
	"errors"
	"maps"
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"pontoon/internal/base/config"
)

// Advice is reworded, but data that looks like a flag is not.
func TestReworded(t *testing.T) {
	cfg, err := config.Parse([]string{"etcd"}, nil)
	if err != nil {
		t.Fatal(err)
	}
	core, logs := observer.New(zap.InfoLevel)
	log := Reworded(zap.New(core), cfg.Behavior).With(zap.String("hint", "fix --id"), zap.String("file", "--id"))
	log.Debug("below the level")
	log.Info("fix --id", zap.Error(errors.New("fix --id")), zap.String("reason", "fix --id"), zap.String("key", "a --id"))

	all := logs.All()
	if len(all) != 1 || all[0].Message != "fix --name" {
		t.Fatalf("the log has %v, want only the message \"fix --name\"", all)
	}
	want := map[string]any{"hint": "fix --name", "error": "fix --name", "reason": "fix --name", "file": "--id", "key": "a --id"}
	if got := all[0].ContextMap(); !maps.Equal(got, want) {
		t.Errorf("the fields are %v, want %v", got, want)
	}
}
