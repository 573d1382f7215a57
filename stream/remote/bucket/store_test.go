package bucket

import (
	"crypto/md5"
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// Each PUT has the checksum that Object Lock demands, and the encryption that the URL asks for.
func TestHeadersOfAPut(t *testing.T) {
	for parameters, want := range map[string][2]string{
		"": {}, "&unfenced": {}, "&sse=AES256": {"AES256"}, "&sse=aws:kms": {"aws:kms"}, "&kms-key=alias/copy": {"aws:kms", "alias/copy"},
	} {
		s := serve(t, func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			sum := md5.Sum(body)
			const sse = "X-Amz-Server-Side-Encryption"
			switch {
			case r.Method == http.MethodHead:
				w.WriteHeader(http.StatusNotFound)
			case r.Header.Get("Content-MD5") != base64.StdEncoding.EncodeToString(sum[:]):
				refuse(w, http.StatusBadRequest, "InvalidRequest")
			case [2]string{r.Header.Get(sse), r.Header.Get(sse + "-Aws-Kms-Key-Id")} != want:
				refuse(w, http.StatusForbidden, "AccessDenied")
			}
		})
		kit.Check(t, open(t, s.storeURL("p")+parameters).Create(t.Context(), "a", []byte("bytes")))
	}
	for _, parameters := range []string{"sse=yes", "sse=AES256&kms-key=a", "kms-key=a%0Ab"} {
		_, err := Open(t.Context(), "s3://name/p?"+parameters)
		kit.Is(t, err, stream.ErrInvalidConfig)
	}
}

func TestListShowsArchivedObjects(t *testing.T) {
	s := serve(t, func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, "<ListBucketResult><Name>runnel</Name>")
		for i, class := range []string{"STANDARD", "GLACIER_IR", "GLACIER", "DEEP_ARCHIVE"} {
			fmt.Fprintf(w, "<Contents><Key>p/%d</Key><StorageClass>%s</StorageClass></Contents>", i, class)
		}
		fmt.Fprint(w, "</ListBucketResult>")
	})
	var archived []bool
	for o, err := range open(t, s.storeURL("p")).List(t.Context(), "", "") {
		archived = append(archived, kit.Must(o, err)(t).Archived)
	}
	kit.Eq(t, "archived", archived, []bool{false, false, true, true})
}

// A bucket with Object Lock, and so with versions, takes the manual's rule for its delete markers, and holds a copy.
func TestLockedBucketOfMinIO(t *testing.T) {
	ctx, name := t.Context(), aws.String("locked")
	locked := open(t, "s3://locked/p?endpoint="+startMinIO(t).Endpoint())
	client := locked.(*store).client
	kit.Must(client.CreateBucket(ctx, &s3.CreateBucketInput{Bucket: name, ObjectLockEnabledForBucket: aws.Bool(true)}))(t)
	retention := types.DefaultRetention{Mode: types.ObjectLockRetentionModeGovernance, Days: aws.Int32(1)}
	kit.Must(client.PutObjectLockConfiguration(ctx, &s3.PutObjectLockConfigurationInput{
		Bucket: name,
		ObjectLockConfiguration: &types.ObjectLockConfiguration{
			ObjectLockEnabled: types.ObjectLockEnabledEnabled, Rule: &types.ObjectLockRule{DefaultRetention: &retention},
		},
	}))(t)
	kit.Must(client.PutBucketLifecycleConfiguration(ctx, &s3.PutBucketLifecycleConfigurationInput{
		Bucket: name,
		LifecycleConfiguration: &types.BucketLifecycleConfiguration{Rules: []types.LifecycleRule{{
			Status: types.ExpirationStatusEnabled, Filter: &types.LifecycleRuleFilter{Prefix: aws.String("p/")},
			NoncurrentVersionExpiration: &types.NoncurrentVersionExpiration{NoncurrentDays: aws.Int32(1)},
			Expiration:                  &types.LifecycleExpiration{ExpiredObjectDeleteMarker: aws.Bool(true)},
		}}},
	}))(t)

	for want := range 2 {
		eng := kit.Must(stream.Open(t.TempDir(), &stream.Options{Remote: &stream.Remote{Store: locked, Interval: time.Millisecond}}))(t)
		kit.Eq(t, "topics", len(kit.Must(eng.Admin().Topics(ctx))(t)), want)
		kit.Check(t, eng.Admin().CreateTopic(ctx, fmt.Sprint("t", want), stream.TopicConfig{}))
		kit.Check(t, eng.Close())
	}
	conformObjects(t, open(t, "s3://locked/other?endpoint="+*client.Options().BaseEndpoint))
}
