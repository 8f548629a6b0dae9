package api

import "time"

// Backup describes a scheduled backup.
type Backup struct {
	Name     string    `json:"name"`     // the path of the file, or the s3:// URL of the object
	Time     time.Time `json:"time"`     // when it was started, to the second, by its member's clock
	Revision int64     `json:"revision"` // it contains the keys as they were at this revision
	Keys     int64     `json:"keys"`
	Bytes    int64     `json:"bytes"` // size of the file
}

// BackupList is the response to GET /v1/backups.
type BackupList struct {
	Backups []Backup `json:"backups"` // oldest first
}

// BackupStatus describes the scheduled backups of a member.
type BackupStatus struct {
	Dir    string    `json:"dir"`             // see --backup-dir
	Local  bool      `json:"local"`           // they are on the same file system as the data directory
	Latest Backup    `json:"latest,omitzero"` // the newest complete backup; zero if there is none yet
	Oldest time.Time `json:"oldest,omitzero"` // the time of the oldest backup

	// Shortened is true if the member keeps fewer backups than it should, for lack of disk space.
	Shortened bool `json:"shortened,omitempty"`

	// ExtraPaused says why the member is writing no extra backups, and what to do. It is empty if they are not paused.
	ExtraPaused string `json:"extra_paused,omitempty"`

	// Encrypted is true if the member encrypts its backups. The member has no private key, so undo cannot use
	// the backups.
	Encrypted bool `json:"encrypted,omitempty"`
}
