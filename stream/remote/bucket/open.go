// Package bucket opens a remote.Store in Amazon S3 or a compatible service.
//
// It is the only package of Runnel that links the AWS SDK. See [the guide to the remote copy].
//
// [the guide to the remote copy]: https://github.com/runnelmq/runnel/blob/main/docs/operating/remote.md
package bucket

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/smithy-go/logging"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream/remote"
)

const (
	defaultRegion = "us-east-1"
	// idleConnections leaves room above the 16 requests that an engine makes at once.
	idleConnections = 32
	// These two end a request for credentials on a dead connection. See also withDeadline.
	responseTimeout = time.Minute
	requestTimeout  = 10 * time.Minute
)

// Open returns the store that a URL names:
//
//	s3://name/prefix
//	s3://name/prefix?endpoint=https://minio.example.com:9000&region=eu-1
//	file:///absolute/path
//
// The last is a remote.Dir. The prefix is optional, and each engine needs one of its own. The parameters are:
//
//	endpoint=URL    a compatible service; default: AWS_ENDPOINT_URL_S3, AWS_ENDPOINT_URL, or else Amazon S3
//	region=NAME     default: AWS_REGION, the profile's, or else us-east-1
//	virtual-hosted  puts the bucket's name into the endpoint's host name instead of the path
//	sse=KIND        asks for encryption by the service, as some policies demand: AES256, aws:kms or aws:kms:dsse
//	kms-key=ID      the id or the ARN of its key, or Google's name of it; implies sse=aws:kms
//	google          speaks Google Cloud Storage's dialect, with its HMAC keys; default: for https://storage.googleapis.com
//	unfenced        for a service that lacks If-None-Match. Nothing then keeps two processes from overwriting each
//	                other's objects, so never run a standby or a second engine on such a store
//
// Credentials come from where the AWS SDK looks: AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, the shared files, or the role of the
// container or instance. A role's credentials are renewed before they expire. A URL with credentials is refused, and no error repeats a
// refused URL.
//
// Open sends no request to the bucket, and ctx covers only this call. Open's errors match stream.ErrInvalidConfig. The errors of the
// store match fs.ErrPermission for missing or refused credentials, and stream.ErrInvalidConfig for an untrusted certificate and for each
// setting that the service refuses, such as the bucket, the region or the KMS key. They quote the service. For an archived object, the
// error matches stream.ErrCorrupt. The store does not retry requests, and needs no closing.
//
// # A KMS key on Google
//
// To have Google encrypt each upload with a key in Cloud KMS, add kms-key=projects/P/locations/L/keyRings/R/cryptoKeys/K to the URL.
// Allow the project's service agent for Cloud Storage to encrypt and decrypt with that key. Without kms-key, objects get the bucket's
// default encryption. The parameter sse has no effect on Google.
//
// If Google refuses the key, a new copy does not start. But an existing copy continues, and uploads without the key:
//
//   - The instance logs an error, and tries the key again each minute.
//   - Until the key works, the writer sets the metric runnel_remote_failing, and runnel remote status DIR shows Google's error
//     message. If the key had worked before, both report the refusal for at least 15 minutes, so that even a short one fires the
//     alert.
//   - Objects that were uploaded without the key are not encrypted with it later. To have all objects under the key, move to a new
//     copy.
//
// Once a copy has objects under the key, every start and every restore must be able to decrypt them. So while the key is disabled, or
// the permission to use it is revoked, running instances continue, but no instance can start.
func Open(ctx context.Context, url string) (remote.Store, error) {
	at, err := parseURL(url)
	if err != nil {
		return nil, fmt.Errorf("%w: the store's URL: %w", kafka.ErrInvalidConfig, err)
	}
	if at.dir != "" {
		return remote.Dir(at.dir), nil
	}
	s := &store{location: at, credentials: new(renewingCredentials)}
	if s.client, err = newClient(ctx, at, s.credentials); err != nil {
		return nil, fmt.Errorf("%w: the AWS settings: %v", kafka.ErrInvalidConfig, err)
	}
	_, s.google = s.client.Options().HTTPSignerV4.(googleSigner) // the endpoint may have chosen it
	return s, nil
}

func newClient(ctx context.Context, at location, credentials *renewingCredentials) (*s3.Client, error) {
	transport := func(t *http.Transport) {
		t.MaxIdleConnsPerHost = idleConnections
		t.ResponseHeaderTimeout = responseTimeout
	}
	settings, err := config.LoadDefaultConfig(ctx,
		config.WithRegion(at.region),
		config.WithDefaultRegion(defaultRegion),
		config.WithHTTPClient(awshttp.NewBuildableClient().WithTimeout(requestTimeout).WithTransportOptions(transport)),
		config.WithLogger(logging.Nop{}))
	if err != nil {
		return nil, err
	}
	client := s3.NewFromConfig(settings, func(o *s3.Options) {
		if endpoint := cmp.Or(at.endpoint, aws.ToString(o.BaseEndpoint)); endpoint != "" {
			o.BaseEndpoint = &endpoint
			o.UsePathStyle = !at.virtualHosted
		}
		if at.google || strings.TrimSuffix(aws.ToString(o.BaseEndpoint), "/") == googleEndpoint {
			o.BaseEndpoint = cmp.Or(o.BaseEndpoint, aws.String(googleEndpoint))
			o.UsePathStyle = !at.virtualHosted
			o.HTTPSignerV4 = googleSigner{}
		}
		credentials.provider = o.Credentials
		o.Credentials = credentials
		if client, ok := o.HTTPClient.(*awshttp.BuildableClient); ok {
			// Over a slow link an object takes longer than any fixed time, and its end waits in buffers long after it was written.
			o.HTTPClient = client.WithTimeout(0).WithTransportOptions(func(t *http.Transport) { t.ResponseHeaderTimeout = 0 })
		}
		// The engine retries calls. A retry in the SDK would also turn a lost response into a taken name.
		o.Retryer = aws.NopRetryer{}
		// Other services refuse the SDK's newer checksums.
		o.RequestChecksumCalculation = aws.RequestChecksumCalculationWhenRequired
		o.ResponseChecksumValidation = aws.ResponseChecksumValidationWhenRequired
	})
	if endpoint := client.Options().BaseEndpoint; endpoint != nil {
		return client, checkEndpoint(*endpoint)
	}
	return client, nil
}
