// Package s3 shows how s3fence works with two SDKs, aws-sdk-go-v2 and minio-go, and
// tests both on a real server, versitygw. It is a separate module, so that fencelock
// depends on neither the SDKs nor the server. From the top of the tree:
//
//	go test -C test/integration/s3 -tags release -timeout 20m .
//
// It needs Linux. The first run takes minutes to build two versions of the server.
package s3

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"

	"github.com/aws/aws-sdk-go-v2/aws"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"

	"github.com/fencelock/fencelock/fencing/s3fence"
)

// viaAWS implements Store with aws-sdk-go-v2.
type viaAWS struct {
	*s3.Client
	bucket string
}

func (b viaAWS) Get(ctx context.Context, key string) (data []byte, etag string, err error) {
	object, err := b.GetObject(ctx, &s3.GetObjectInput{Bucket: &b.bucket, Key: &key})
	if missing := (*types.NoSuchKey)(nil); errors.As(err, &missing) {
		return nil, "", fs.ErrNotExist
	} else if err != nil {
		return nil, "", err
	}
	defer object.Body.Close()

	data, err = io.ReadAll(object.Body)
	return data, aws.ToString(object.ETag), err
}

func (b viaAWS) Put(ctx context.Context, key string, data []byte, etag string) error {
	in := &s3.PutObjectInput{Bucket: &b.bucket, Key: &key, Body: bytes.NewReader(data)}
	if etag == "" {
		in.IfNoneMatch = aws.String("*")
	} else {
		in.IfMatch = &etag
	}

	_, err := b.PutObject(ctx, in, func(o *s3.Options) { o.RetryMaxAttempts = 1 }) // s3fence repeats it
	var answer *awshttp.ResponseError
	if errors.As(err, &answer) {
		return refusal(answer.HTTPStatusCode(), err)
	}
	return err
}

// refusal marks an error as s3fence.ErrPrecondition if its status means that the put's condition did not hold.
func refusal(status int, err error) error {
	switch status {
	case http.StatusPreconditionFailed, http.StatusConflict, http.StatusNotFound:
		return fmt.Errorf("%w: %w", s3fence.ErrPrecondition, err)
	}
	return err
}

// Delete and List are for large data only.

func (b viaAWS) Delete(ctx context.Context, key string) error {
	_, err := b.DeleteObject(ctx, &s3.DeleteObjectInput{Bucket: &b.bucket, Key: &key})
	return err
}

func (b viaAWS) List(ctx context.Context, prefix string) (keys []string, err error) {
	pages := s3.NewListObjectsV2Paginator(b, &s3.ListObjectsV2Input{Bucket: &b.bucket, Prefix: &prefix})
	for pages.HasMorePages() {
		page, err := pages.NextPage(ctx)
		if err != nil {
			return nil, err
		}
		for _, object := range page.Contents {
			keys = append(keys, *object.Key)
		}
	}
	return keys, nil
}
