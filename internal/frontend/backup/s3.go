package backup

// This file connects to an S3 server, as configured by the AWS_* variables.

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"pontoon/internal/base/textfile"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/s3utils"
)

// s3Request is an operation on an object or a prefix.
type s3Request func(ctx context.Context, c *minio.Client, bucket, key string) error

// s3 checks name and the endpoint, and then calls do with the bucket and the key. do may be nil.
func s3(ctx context.Context, op, name string, do s3Request) error {
	bucket, key, _ := strings.Cut(strings.TrimPrefix(name, "s3://"), "/")
	server, err := configuredServer()
	if err == nil {
		err = s3utils.CheckValidBucketName(bucket)
	}
	if err == nil && do != nil {
		err = server.send(ctx, bucket, key, do)
	}
	if err != nil {
		return &fs.PathError{Op: op, Path: name, Err: err}
	}
	return nil
}

// s3Server holds the address of an S3 server and the addressing style of its buckets.
type s3Server struct {
	host    string
	options minio.Options
}

func configuredServer() (s3Server, error) {
	u, err := url.Parse(cmp.Or(os.Getenv("AWS_ENDPOINT_URL_S3"), os.Getenv("AWS_ENDPOINT_URL"), "https://s3.amazonaws.com"))
	if err != nil || u.Host == "" || strings.Trim(u.Path, "/") != "" {
		return s3Server{}, errors.New("AWS_ENDPOINT_URL must have the form https://HOST")
	}
	lookup, err := bucketLookup()
	if err != nil {
		return s3Server{}, err
	}
	options := minio.Options{
		Secure:       u.Scheme != "http",
		Region:       cmp.Or(os.Getenv("AWS_REGION"), os.Getenv("AWS_DEFAULT_REGION")),
		BucketLookup: lookup,
		MaxRetries:   3,
	}
	_, err = minio.New(u.Host, &options) // checks the host, without a request
	return s3Server{u.Host, options}, err
}

// bucketLookup returns whether requests go to HOST/BUCKET or to BUCKET.HOST.
func bucketLookup() (minio.BucketLookupType, error) {
	value := os.Getenv("AWS_S3_FORCE_PATH_STYLE")
	if value == "" {
		return minio.BucketLookupAuto, nil
	}
	inPath, err := strconv.ParseBool(value)
	if err != nil {
		return 0, fmt.Errorf("AWS_S3_FORCE_PATH_STYLE must be true or false, not %q", value)
	}
	if inPath {
		return minio.BucketLookupPath, nil
	}
	return minio.BucketLookupDNS, nil
}

// send calls do with a new client, so that renewed credentials and certificate authorities are used.
func (s s3Server) send(ctx context.Context, bucket, key string, do s3Request) error {
	ctx, cancel := context.WithTimeout(ctx, 6*time.Hour) // for an endpoint that is extremely slow, but never stalls
	defer cancel()
	transport, err := newTransport()
	if err != nil {
		return err
	}
	defer transport.CloseIdleConnections()

	creds, origin := findCredentials(ctx, transport)
	s.options.Creds = creds
	s.options.Transport = transport
	c, err := minio.New(s.host, &s.options)
	if err != nil {
		return err
	}
	return explainS3(do(ctx, c, bucket, key), origin)
}

// explainS3 annotates an error with the settings that may have caused it. origin comes from findCredentials.
func explainS3(err error, origin string) error {
	if _, untrusted := errors.AsType[x509.UnknownAuthorityError](err); untrusted {
		return fmt.Errorf("%w; set AWS_CA_BUNDLE to a file with the server's certificate authority", err)
	}
	response, _ := errors.AsType[minio.ErrorResponse](err)
	refusals := []int{http.StatusBadRequest, http.StatusUnauthorized, http.StatusForbidden} // an expired token gets 400
	if slices.Contains(refusals, response.StatusCode) {
		return fmt.Errorf("%w (the request was sent %s)", err, origin)
	}
	return err
}

// credentialSource is a place to look for credentials, along with its name for error messages.
type credentialSource struct {
	name     string
	provider credentials.Provider
}

// findCredentials returns the credentials of the first source that has any, and says where they are from. Without any,
// requests are anonymous, and origin says why each source failed. The library's own chain discards these errors.
func findCredentials(ctx context.Context, transport http.RoundTripper) (creds *credentials.Credentials, origin string) {
	sources := []credentialSource{
		{"AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY", &credentials.EnvAWS{}},
		{"the profile " + cmp.Or(os.Getenv("AWS_PROFILE"), "default") + " in AWS's files", &credentials.FileAWSCredentials{}},
		roleSource(transport),
	}
	request := &credentials.CredContext{Context: ctx, Client: &http.Client{Transport: transport}}
	var failures []string
	for _, source := range sources {
		creds := credentials.New(source.provider)
		value, err := creds.GetWithContext(request)
		switch {
		case err != nil:
			failures = append(failures, source.name+": "+err.Error())
		case value.AccessKeyID == "" && value.SecretAccessKey == "":
			failures = append(failures, source.name+": not set")
		case value.AccessKeyID == "" || value.SecretAccessKey == "": // the next source may belong to another account
			return creds, "without credentials; " + source.name + ": only one of the two keys is set"
		default:
			return creds, "with the credentials from " + source.name
		}
	}
	return credentials.NewStatic("", "", "", credentials.SignatureAnonymous), "without credentials; " + strings.Join(failures, "; ")
}

// roleSource returns the IAM role of the pod, the container or the machine, in the same order of precedence as the
// library.
func roleSource(transport http.RoundTripper) credentialSource {
	if os.Getenv("AWS_WEB_IDENTITY_TOKEN_FILE") != "" {
		return credentialSource{"the web identity in AWS_WEB_IDENTITY_TOKEN_FILE", &credentials.IAM{
			Endpoint: os.Getenv("AWS_ENDPOINT_URL_STS"),
			Client:   &http.Client{Transport: transport, Timeout: stallLimit},
		}}
	}
	// Outside a cloud, the metadata service does not respond, so the timeout is short.
	role := &credentials.IAM{Client: &http.Client{Transport: transport, Timeout: 2 * time.Second}}
	if os.Getenv("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") != "" || os.Getenv("AWS_CONTAINER_CREDENTIALS_FULL_URI") != "" {
		return credentialSource{"the container's IAM role", role}
	}
	return credentialSource{"the machine's IAM role", role}
}

func newTransport() (*http.Transport, error) {
	roots, err := trustedAuthorities()
	if err != nil {
		return nil, fmt.Errorf("AWS_CA_BUNDLE: %w", err)
	}
	return &http.Transport{
		Proxy:              http.ProxyFromEnvironment,
		TLSClientConfig:    &tls.Config{RootCAs: roots},
		DisableCompression: true,
		DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			c, err := (&net.Dialer{Timeout: stallLimit}).DialContext(ctx, network, address)
			return stallConn{c}, err
		},
	}, nil
}

// trustedAuthorities returns the certificate authorities in AWS_CA_BUNDLE, or nil for those of the system.
func trustedAuthorities() (*x509.CertPool, error) {
	file := os.Getenv("AWS_CA_BUNDLE")
	if file == "" {
		return nil, nil
	}
	pem, err := textfile.Read(file)
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("%s has no certificate in PEM format", file)
	}
	return roots, nil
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
