package bucket

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"net/url"

	"github.com/aws/smithy-go"
	smithyhttp "github.com/aws/smithy-go/transport/http"

	"github.com/runnelmq/runnel/internal/base/object"
	"github.com/runnelmq/runnel/internal/kafka"
)

// failure turns an error of the SDK into one of the store, and nil into nil. The result never wraps the SDK's error: a
// missing token file in it would match fs.ErrNotExist, and pass for a missing object.
func (s *store) failure(ctx context.Context, verb, name string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s %s: %w", verb, s.url(name), s.cause(ctx, err))
}

func (s *store) cause(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return kafka.ContextError(ctx)
	}
	if credentials, ok := errors.AsType[*credentialsError](err); ok {
		if credentials.isOutage {
			return credentials
		}
		return fmt.Errorf("%w: %v", fs.ErrPermission, credentials)
	}
	if certificate, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return fmt.Errorf("%w: %v; AWS_CA_BUNDLE can name a file of certificates to trust", kafka.ErrInvalidConfig, certificate)
	}
	if _, ok := errors.AsType[smithy.APIError](err); ok {
		return s.explain(err)
	}
	if errors.Is(err, http.ErrSchemeMismatch) {
		return &object.RefusalError{Setting: "the endpoint's https://", Words: http.ErrSchemeMismatch.Error()}
	}
	if request, ok := errors.AsType[*url.Error](err); ok {
		return errors.New(request.Error()) // without the SDK's words around it
	}
	return errors.New(err.Error())
}

// quote returns what the service has sent. Its words are quoted and bounded, since they end up in logs.
func quote(err error) string { return fmt.Sprintf("status %d, %.300q", statusOf(err), wordsOf(err)) }

// explain gives a kind and a cause to an error that the service has sent.
func (s *store) explain(err error) error {
	sent, _ := errors.AsType[smithy.APIError](err)
	status, code := statusOf(err), sent.ErrorCode()
	said := quote(err)
	switch {
	case code == "NoSuchBucket" || code == "InvalidBucketName":
		return fmt.Errorf("%w: there is no bucket %s (%s)", kafka.ErrInvalidConfig, s.bucket, said)
	case status == http.StatusMovedPermanently || code == "AuthorizationHeaderMalformed" ||
		code == "IllegalLocationConstraintException":
		return fmt.Errorf("%w: %s (%s)", kafka.ErrInvalidConfig, s.regionHint(err), said)
	case code == "RequestTimeTooSkewed": // Its status is 403, but it passes when the clock is set.
		return fmt.Errorf("this machine's clock differs too much from the service's (%s)", said)
	case code == "InvalidObjectState": // Its status is 403 too.
		return fmt.Errorf("%w: the object is archived, by a rule for Glacier or by Intelligent-Tiering; turn that off, and have the "+
			"service restore the objects of this prefix (%s)", kafka.ErrCorrupt, said)
	case (code == "ExpiredToken" || code == "TokenRefreshRequired") && s.credentials.discard():
		return fmt.Errorf("the role's credentials have expired, and will be renewed (%s)", said)
	case code == "InvalidAccessKeyId" || code == "SignatureDoesNotMatch" || code == "ExpiredToken" || code == "InvalidToken":
		return fmt.Errorf("%w: the credentials are wrong or have expired (%s)", fs.ErrPermission, said)
	case status == http.StatusForbidden && s.kmsKey != "" && aboutKeyRights.MatchString(wordsOf(err)):
		return fmt.Errorf("%w: the service may not use %s (%s)", fs.ErrPermission, s.encryptionSetting(), said)
	case status == http.StatusUnauthorized || status == http.StatusForbidden:
		return fmt.Errorf("%w: the credentials must allow s3:GetObject, s3:PutObject, s3:DeleteObject and s3:ListBucket, and "+
			"the use of a KMS key if there is one; a policy may also demand ?sse= or ?kms-key= in the URL (%s)", fs.ErrPermission, said)
	case isRefusal(err):
		return &object.RefusalError{Setting: s.refusedSetting(wordsOf(err)), Words: said}
	}
	return errors.New(said)
}

func (s *store) regionHint(err error) string {
	if response := responseOf(err); response != nil {
		if region := response.Header.Get("X-Amz-Bucket-Region"); regionName.MatchString(region) {
			return fmt.Sprintf("the bucket is in another region: add region=%s to the URL", region)
		}
	}
	return fmt.Sprintf("the service refuses the region %s: set region= and endpoint= in the URL", s.client.Options().Region)
}

// responseOf returns the response that has caused err, or nil.
func responseOf(err error) *http.Response {
	if failed, ok := errors.AsType[*smithyhttp.ResponseError](err); ok && failed.Response != nil {
		return failed.Response.Response
	}
	return nil
}

// statusOf returns the status of responseOf, or 0.
func statusOf(err error) int {
	if response := responseOf(err); response != nil {
		return response.StatusCode
	}
	return 0
}

// isHangUp reports whether the service has accepted the connection, and has closed it without a response.
func isHangUp(err error) bool {
	if network, ok := errors.AsType[*net.OpError](err); ok && network.Op == "dial" {
		return false
	}
	request, ok := errors.AsType[*url.Error](err)
	return ok && !request.Timeout()
}

// isNoSuchKey reports whether the object is missing. It checks the error code, since a missing bucket or a proxy has the status 404 too.
func isNoSuchKey(err error) bool {
	sent, ok := errors.AsType[smithy.APIError](err)
	return ok && sent.ErrorCode() == "NoSuchKey"
}
