package bucket

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"

	"github.com/runnelmq/runnel/internal/base/object"
	"github.com/runnelmq/runnel/stream/remote"
)

// List leaves out the keys that no object can have, such as the folders that a web console creates.
func (s *store) List(ctx context.Context, prefix, after string) iter.Seq2[remote.Object, error] {
	return func(yield func(remote.Object, error) bool) {
		if !mayMatch(prefix, after) {
			return
		}
		ctx, cancel := withDeadline(ctx)
		defer cancel()
		request := &s3.ListObjectsV2Input{Bucket: &s.bucket, Prefix: s.key(prefix)}
		if after != "" && strings.HasPrefix(after, prefix) {
			request.StartAfter = s.key(after)
		}
		if err := s.listPages(ctx, request, after, yield); err != nil {
			yield(remote.Object{}, s.failure(ctx, "list", prefix, err))
		}
	}
}

// mayMatch reports whether a name can begin with prefix and be greater than after. Some services refuse to be asked
// otherwise.
func mayMatch(prefix, after string) bool {
	beginsName := object.IsName(prefix) || object.IsName(prefix+"a")
	return beginsName && (after < prefix || strings.HasPrefix(after, prefix))
}

// listPages yields the objects of all pages of a listing. It fails on a response that could be mistaken for a shorter listing, since an
// engine assumes that an object which is not listed does not exist.
func (s *store) listPages(
	ctx context.Context, request *s3.ListObjectsV2Input, after string, yield func(remote.Object, error) bool,
) error {
	for {
		page, err := s.client.ListObjectsV2(ctx, request)
		if err != nil {
			return err
		}
		if page.Name == nil {
			return errors.New("the response is not a listing of a bucket: check the endpoint")
		}
		for _, entry := range page.Contents {
			key := aws.ToString(entry.Key)
			name := strings.TrimPrefix(key, s.prefix)
			switch {
			case !strings.HasPrefix(key, *request.Prefix):
				return fmt.Errorf("the service has listed %.300q, which lacks the prefix", key)
			case !object.IsName(name):
				continue
			case name <= after:
				return fmt.Errorf("the service does not list in the order of names: %s follows %s", name, after)
			}
			after = name
			found := remote.Object{Name: name, Size: aws.ToInt64(entry.Size), Time: aws.ToTime(entry.LastModified)}
			found.Archived = entry.StorageClass == types.ObjectStorageClassGlacier || entry.StorageClass == types.ObjectStorageClassDeepArchive
			if mayBeInArchiveTier(entry) {
				object.Doubt(ctx, name, func(ctx context.Context) (bool, error) { return s.isInArchiveTier(ctx, name) })
			}
			if !yield(found, nil) {
				return nil
			}
		}
		if !aws.ToBool(page.IsTruncated) {
			return nil
		}
		next := aws.ToString(page.NextContinuationToken)
		if next == "" || next == aws.ToString(request.ContinuationToken) {
			return errors.New("the service has cut the listing short, and gives no way to continue it")
		}
		request.ContinuationToken = &next
	}
}
