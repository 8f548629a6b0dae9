package backup

import (
	"path/filepath"
	"testing"
)

func TestProfileNeedsNoTemporaryDirectory(t *testing.T) {
	setVariables(t, "AWS_REGION=")
	setFile(t, "AWS_CONFIG_FILE", "\ufeff[default]\nretry_mode = legacy\nregion = eu-north-1\n")
	t.Setenv("TMPDIR", filepath.Join(t.TempDir(), "missing"))
	cfg, err := loadAWSConfig(t.Context())
	if err != nil || cfg.Region != "eu-north-1" {
		t.Errorf("the region is %q and the error %v, want eu-north-1", cfg.Region, err)
	}
}
