package backup

// This file sends requests to the S3 server that awsservers.go has chosen.

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/s3utils"
)

// s3Request is an operation on an object or a prefix. It is repeated if the server names another region.
type s3Request func(ctx context.Context, c *minio.Client, bucket, key string) error

// s3 calls do with the bucket and the key in name.
func s3(ctx context.Context, op, name string, do s3Request) error {
	bucket, key, err := splitS3Name(name)
	if err == nil {
		err = send(ctx, bucket, key, do)
	}
	if err != nil {
		return &fs.PathError{Op: op, Path: name, Err: err}
	}
	return nil
}

func splitS3Name(name string) (bucket, key string, err error) {
	bucket, key, _ = strings.Cut(strings.TrimPrefix(name, "s3://"), "/")
	return bucket, key, s3utils.CheckValidBucketName(bucket)
}

// checkS3Settings checks name and the variables. It ignores AWS's files, which can be corrected without a restart.
func checkS3Settings(ctx context.Context, name string) error {
	if _, _, err := splitS3Name(name); err != nil {
		return err
	}
	env, err := readAWSVariables()
	if err != nil {
		return err
	}
	_, err = configuredServer(ctx, env)
	if errors.Is(err, errNoFIPS) { // the profile may have the region
		return nil
	}
	return err
}

// send calls do with a new client, so that renewed credentials and certificate authorities are used.
func send(ctx context.Context, bucket, key string, do s3Request) error {
	ctx, cancel := context.WithTimeout(ctx, 6*time.Hour) // for an endpoint that is extremely slow, but never stalls
	defer cancel()
	cfg, err := loadAWSConfig(ctx)
	if err != nil {
		return fmt.Errorf("could not load the AWS settings: %w", err)
	}
	s, err := configuredServer(ctx, cfg.ConfigSources...)
	if err != nil {
		return err
	}
	source := newBucketCredentials(ctx, cfg)
	creds, origin, err := source.forRequests()
	if err != nil {
		return source.hideSecrets(err)
	}
	transport := limitStalls(cfg.HTTPClient.(*awshttp.BuildableClient).GetTransport())
	defer transport.CloseIdleConnections()

	s.options.Creds = creds
	s.options.Transport = transport
	if cfg.Region != noRegion { // without one, minio-go asks the server
		s.options.Region = cfg.Region
	}
	return source.hideSecrets(explainS3(s.followRedirect(ctx, bucket, key, do), s.host, origin))
}

// bucketRegions maps HOST/BUCKET to the region that the server has named in a redirect. A listing precedes each upload,
// so an upload goes to the right region at once. Otherwise, its redirect could be lost, because a server may close the
// connection instead of reading the rest of the body. A process uses only the buckets on its command line.
var bucketRegions sync.Map

// followRedirect calls do, and calls it once more if the server responds that the bucket is in another region.
func (s s3Server) followRedirect(ctx context.Context, bucket, key string, do s3Request) error {
	id := s.host + "/" + bucket
	attempt := func() error {
		if region, known := bucketRegions.Load(id); known {
			s.options.Region = region.(string)
		}
		c, err := minio.New(s.host, &s.options)
		if err != nil {
			return err
		}
		c.SetS3EnableDualstack(s.dualStack)
		return do(ctx, c, bucket, key)
	}

	err := attempt()
	response, _ := errors.AsType[minio.ErrorResponse](err)
	if !mayBeWrongRegion(response) || response.Region == "" || response.Region == s.options.Region {
		return err
	}
	bucketRegions.Store(id, response.Region)
	return attempt()
}

// mayBeWrongRegion reports whether a response has a status that servers use for a request to the wrong region.
func mayBeWrongRegion(r minio.ErrorResponse) bool {
	return r.StatusCode >= http.StatusMultipleChoices && r.StatusCode <= http.StatusBadRequest
}

// refusesCredentials reports whether a response rejects the credentials. For a session token, Amazon uses status 400.
func refusesCredentials(r minio.ErrorResponse) bool {
	isDenied := r.StatusCode == http.StatusUnauthorized || r.StatusCode == http.StatusForbidden
	return isDenied || r.Code == "ExpiredToken" || r.Code == "InvalidToken"
}

// explainS3 annotates an error with the settings that may have caused it. origin comes from forRequests.
func explainS3(err error, host, origin string) error {
	_, untrusted := errors.AsType[x509.UnknownAuthorityError](err)
	response, _ := errors.AsType[minio.ErrorResponse](err)
	switch {
	case err == nil:
		return nil
	case untrusted: // the error names the host
		return fmt.Errorf("%w; set AWS_CA_BUNDLE to a file with the server's certificate authority", err)
	case refusesCredentials(response):
		return credentialsError{fmt.Errorf("%w (the request was sent to %s %s)", err, host, origin)}
	case mayBeWrongRegion(response) && response.Region == "":
		return fmt.Errorf("%w (the request was sent to %s %s); check that AWS_REGION is the bucket's region", err, host, origin)
	case response.StatusCode != 0:
		return fmt.Errorf("%w (the request was sent to %s %s)", err, host, origin)
	}
	return fmt.Errorf("%w (the request was sent to %s)", err, host)
}

// limitStalls configures a transport, which has the SDK's proxy and certificate authorities, for requests to a bucket.
func limitStalls(t *http.Transport) *http.Transport {
	t.DisableCompression = true // checksums cover the stored bytes
	t.ForceAttemptHTTP2 = false // with HTTP/2, other frames could hide that a request has stalled
	t.TLSHandshakeTimeout = 0   // stallConn limits the handshake too
	t.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
		c, err := (&net.Dialer{Timeout: stallLimit}).DialContext(ctx, network, address)
		return stallConn{c}, err
	}
	return t
}

// stallLimit is how long a connection to a bucket may stall. A request is attempted three times.
const stallLimit = 20 * time.Second

// stallConn is a connection that fails if it makes no progress in either direction.
type stallConn struct{ net.Conn }

func (c stallConn) Read(b []byte) (int, error)  { return c.extended().Read(b) }
func (c stallConn) Write(b []byte) (int, error) { return c.extended().Write(b) }

func (c stallConn) extended() net.Conn {
	_ = c.SetDeadline(time.Now().Add(stallLimit)) // fails only if the connection is closed, which the caller notices
	return c.Conn
}
