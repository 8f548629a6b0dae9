package backupsource

import (
	"path/filepath"
	"strings"
)

// SavedPlanPrefix starts the name of the file in which pontoon undo saves a large plan.
const SavedPlanPrefix = "pontoon-undo-"

// IsSavedPlan reports whether a file is named like a saved plan.
func IsSavedPlan(path string) bool { return strings.HasPrefix(filepath.Base(path), SavedPlanPrefix) }
