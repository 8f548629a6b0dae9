package backup

// This file authenticates scheduled backups. In a cluster with a secret, the name of a backup contains a signature: an
// HMAC of the rest of the name and of the stored bytes. It therefore covers the number, the time and the cluster, and
// it can be checked without the private key of an encrypted backup.
//
// The signature is in the name, not in the content or in metadata, so that the file remains an ordinary export or age
// file, and any tool can copy it.

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"hash"
	"io"
	"path/filepath"
	"strings"

	"pontoon/internal/base/secret"
	"pontoon/internal/frontend"
)

// signaturePrefix precedes the signature in a name.
const signaturePrefix = "-hmac-"

// sign returns the signature of an unsigned base name and the SHA-256 checksum of the stored bytes.
func sign(s secret.Secret, name string, sum []byte) string {
	mac := hmac.New(sha256.New, s.BackupKey())
	mac.Write(sum) // it has a fixed length, so the message is unambiguous
	mac.Write([]byte(name))
	return hex.EncodeToString(mac.Sum(nil)[:16])
}

func (f file) isSigned() bool { return f.signature != "" }

// checkSignature returns an error unless f's signature matches this checksum and one of the secrets.
func (f file) checkSignature(secrets []secret.Secret, sum []byte) error {
	name := strings.Replace(filepath.Base(f.Name), signaturePrefix+f.signature, "", 1)
	for _, s := range secrets {
		if hmac.Equal([]byte(f.signature), []byte(sign(s, name, sum))) {
			return nil
		}
	}
	return f.notAuthenticated("it was forged, modified or renamed, or was signed with another cluster secret")
}

func (f file) notAuthenticated(reason string) error {
	return fmt.Errorf("%s is %w: %s", f.Name, frontend.ErrNotAuthenticated, reason)
}

// blockSize is how much of a backup an unchangedReader keeps in memory.
const blockSize = 256 << 10

// authenticate copies f to w, and checks the signature of what it has copied. For each block, it returns the checksum
// of the content up to the end of that block.
func (f file) authenticate(ctx context.Context, w io.Writer, secrets []secret.Secret) (sums [][]byte, err error) {
	if !f.isSigned() {
		return nil, f.notAuthenticated("it has no signature")
	}
	stored, err := openStream(ctx, f.Name)
	if err != nil {
		return nil, err
	}
	defer stored.Close()

	read := sha256.New()
	for err == nil {
		_, err = io.CopyN(io.MultiWriter(read, w), reader{ctx, stored}, blockSize)
		sums = append(sums, read.Sum(nil))
	}
	if err != io.EOF { // not errors.Is: the error for a lost connection may wrap io.EOF
		return nil, err
	}
	return sums, f.checkSignature(secrets, read.Sum(nil))
}

// openAuthenticated returns the stored bytes of f. If there are secrets, it authenticates f first.
func (f file) openAuthenticated(ctx context.Context, secrets []secret.Secret) (io.ReadCloser, error) {
	if len(secrets) == 0 {
		return openStream(ctx, f.Name)
	}
	sums, err := f.authenticate(ctx, io.Discard, secrets)
	if err != nil {
		return nil, err
	}
	stored, err := openStream(ctx, f.Name)
	if err != nil {
		return nil, err
	}
	return readCloser{&unchangedReader{file: f, in: stored, sums: sums, read: sha256.New()}, stored}, nil
}

// unchangedReader reads a file again after it was authenticated. It returns a block only after comparing it with what
// was read the first time, so an attacker gains nothing by changing the file in between.
//
// A check at the end would be too late, because an undo writes keys while it is reading. A private copy would need disk
// space, which a member may not have.
type unchangedReader struct {
	file  file
	in    io.Reader
	sums  [][]byte // from authenticate, for the remaining blocks
	read  hash.Hash
	block bytes.Buffer
	err   error
}

func (r *unchangedReader) Read(b []byte) (int, error) {
	if r.err == nil && r.block.Len() == 0 && len(r.sums) > 0 {
		r.err = r.nextBlock()
	}
	if r.err != nil {
		return 0, r.err
	}
	return r.block.Read(b)
}

func (r *unchangedReader) nextBlock() error {
	_, err := io.CopyN(io.MultiWriter(r.read, &r.block), r.in, blockSize)
	if err != nil && err != io.EOF {
		return err
	}
	if !bytes.Equal(r.read.Sum(nil), r.sums[0]) {
		return r.file.notAuthenticated("it was changed while it was being read")
	}
	r.sums = r.sums[1:]
	return nil
}
