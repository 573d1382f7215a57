package bucket

import (
	"context"
	"net/http"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
)

// Intelligent-Tiering archives no object of less than 128 KB, and none that was used within 90 days. These limits leave room for the
// other meaning of KB, and for clocks.
const (
	minTieredBytes = 128_000
	minTieredAge   = 89 * 24 * time.Hour
)

// mayBeInArchiveTier reports whether an object can be archived without its listing saying so. A listing shows the same storage class for
// all tiers of Intelligent-Tiering.
func mayBeInArchiveTier(entry types.Object) bool {
	return entry.StorageClass == types.ObjectStorageClassIntelligentTiering &&
		aws.ToInt64(entry.Size) >= minTieredBytes && time.Since(aws.ToTime(entry.LastModified)) >= minTieredAge
}

// isInArchiveTier reports whether an object is archived, by a HEAD request. That needs only the right to get the object. Unlike a get, it
// does not move the object back to the most expensive tier.
func (s *store) isInArchiveTier(ctx context.Context, name string) (bool, error) {
	head, err := s.client.HeadObject(ctx, &s3.HeadObjectInput{Bucket: &s.bucket, Key: s.key(name)})
	if statusOf(err) == http.StatusNotFound { // the next listing shows that
		return false, nil
	}
	if err != nil {
		return false, s.failure(ctx, "head", name, err)
	}
	return head.ArchiveStatus != "", nil
}
