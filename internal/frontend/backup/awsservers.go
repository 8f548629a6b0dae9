package backup

// This file chooses the servers that AWS's settings name: one for S3, and one for STS, which issues credentials for a
// role or a web identity.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	awsconfig "github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/credentials/stscreds"
	"github.com/aws/aws-sdk-go-v2/service/sts"
	smithyhttp "github.com/aws/smithy-go/transport/http"
	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/s3utils"
)

// configuredEndpoint returns the URL that the sources of an aws.Config set for a service, or "" if they set none.
func configuredEndpoint(ctx context.Context, service string, sources []any) string {
	env := sourceOf[awsconfig.EnvConfig](sources)
	profile := sourceOf[awsconfig.SharedConfig](sources)

	// These three calls only look up a value, and never fail.
	inEnv, _, _ := env.GetServiceBaseEndpoint(ctx, service)
	inProfile, _, _ := profile.GetServiceBaseEndpoint(ctx, service)
	ignore, _, _ := awsconfig.GetIgnoreConfiguredEndpoints(ctx, sources)
	if ignore {
		return ""
	}
	return cmp.Or(inEnv, env.BaseEndpoint, inProfile, profile.BaseEndpoint)
}

const amazonS3 = "https://s3.amazonaws.com"

var errNoFIPS = errors.New("AWS_USE_FIPS_ENDPOINT or the profile's use_fips_endpoint requires one of Amazon's FIPS hosts; " +
	"set AWS_REGION to the bucket's region and remove the endpoint, or remove that setting")

// s3Server holds the address of an S3 server and the addressing style of its buckets.
type s3Server struct {
	host      string
	dualStack bool // use Amazon's hosts for both IPv4 and IPv6, which a VPC endpoint does not serve
	options   minio.Options
}

// configuredServer returns the server that the sources of an aws.Config name. It sends no request.
func configuredServer(ctx context.Context, sources ...any) (s3Server, error) {
	env := sourceOf[awsconfig.EnvConfig](sources)
	profile := sourceOf[awsconfig.SharedConfig](sources)
	dualStack := cmp.Or(env.UseDualStackEndpoint, profile.UseDualStackEndpoint) == aws.DualStackEndpointStateEnabled
	needsFIPS := cmp.Or(env.UseFIPSEndpoint, profile.UseFIPSEndpoint) == aws.FIPSEndpointStateEnabled

	defaultURL := amazonS3
	if region := cmp.Or(env.Region, profile.Region); needsFIPS && region != "" {
		defaultURL = "https://s3-fips." + region + ".amazonaws.com"
		if dualStack {
			defaultURL = "https://s3-fips.dualstack." + region + ".amazonaws.com"
		}
	}
	u, err := url.Parse(cmp.Or(configuredEndpoint(ctx, "S3", sources), defaultURL))
	if err != nil || u.Host == "" || strings.Trim(u.Path, "/") != "" {
		return s3Server{}, errors.New("AWS_ENDPOINT_URL, or a profile's endpoint_url, must have the form https://HOST")
	}
	if needsFIPS && !s3utils.IsAmazonFIPSEndpoint(*u) {
		return s3Server{}, errNoFIPS
	}

	lookup, err := bucketLookup()
	if err != nil {
		return s3Server{}, err
	}
	s := s3Server{
		host:      u.Host,
		dualStack: dualStack || strings.Contains(u.Host, ".dualstack."),
		options:   minio.Options{Secure: u.Scheme != "http", BucketLookup: lookup, MaxRetries: 3},
	}
	_, err = minio.New(s.host, &s.options) // checks the host, and sets the region if the host names one
	return s, err
}

// bucketLookup returns whether requests go to HOST/BUCKET or to BUCKET.HOST. The SDK has no setting for this.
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

var errNoSTS = errors.New("the settings name a private server only for S3; " +
	"set AWS_ENDPOINT_URL_STS to the server that issues its credentials")

// chooseSTS returns the options for requests to STS. The SDK creates its STS clients before it reads AWS_ENDPOINT_URL,
// and would send the keys or the web identity for a private server to Amazon.
func chooseSTS(ctx context.Context, sources []any) func(*sts.Options) {
	bucketURL, err := url.Parse(cmp.Or(configuredEndpoint(ctx, "S3", sources), amazonS3))
	isAtAmazon := err == nil && s3utils.IsAmazonEndpoint(*bucketURL)
	endpoint := configuredEndpoint(ctx, "STS", sources)
	return func(o *sts.Options) {
		switch {
		case isAtAmazon: // AWS_ENDPOINT_URL may name a VPC endpoint, which serves only S3
		case endpoint == "":
			o.HTTPClient = smithyhttp.ClientDoFunc(func(*http.Request) (*http.Response, error) { return nil, errNoSTS })
		default:
			o.BaseEndpoint = &endpoint
			o.EndpointOptions.UseDualStackEndpoint = aws.DualStackEndpointStateDisabled // only Amazon has such hosts
		}
	}
}

// withSTS applies options to the STS clients for a role and for a web identity. The SDK also calls the two functions
// without a client, to check the other options.
func withSTS(options func(*sts.Options)) func(*awsconfig.LoadOptions) error {
	return func(load *awsconfig.LoadOptions) error {
		load.AssumeRoleCredentialOptions = func(o *stscreds.AssumeRoleOptions) {
			if o.Client != nil {
				o.Client = sts.New(o.Client.(*sts.Client).Options(), options)
			}
		}
		load.WebIdentityRoleCredentialOptions = func(o *stscreds.WebIdentityRoleOptions) {
			allowNoRole(o)
			if o.Client != nil {
				o.Client = sts.New(o.Client.(*sts.Client).Options(), options)
			}
		}
		return nil
	}
}

// allowNoRole allows a web identity without AWS_ROLE_ARN, for servers that take the rights from the token, as MinIO can.
// The SDK checks the role in options without a client, and then creates the options for the request anew.
func allowNoRole(o *stscreds.WebIdentityRoleOptions) {
	if o.Client == nil {
		o.RoleARN = "optional"
	}
}
