package s3fence_test

import (
	"bytes"
	"errors"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/s3fence"
	"github.com/fencelock/fencelock/fencing/s3fence/s3test"
	"github.com/fencelock/fencelock/internal/test/require"
)

// rawObject returns the object at the usual key, as other programs see it.
func rawObject(t *testing.T, bucket s3fence.Store) (object []byte, etag string) {
	t.Helper()
	object, etag, err := bucket.Get(t.Context(), key)
	require.NoError(t, err)
	return object, etag
}

func TestScalarThatKeepsBlankLines(t *testing.T) {
	const document = "text: |+\n  a\n\n"
	bucket := &s3test.Bucket{}
	write(t, newObject(t, bucket), 1, document)

	for token := range fencing.Token(2) {
		var got struct{ Text string }
		object, _ := rawObject(t, bucket)
		if err := yaml.Unmarshal(object, &got); err != nil || got.Text != "a\n\n" {
			t.Errorf("in the bucket: got %q, %v, want two newlines", got.Text, err)
		}
		wantData(t, newObject(t, bucket), token+2, document)
	}
}

func TestScalarWithoutAFinalNewline(t *testing.T) {
	const document = "text: |+\n  a"
	wantRefusal := func(what string, err error) {
		t.Helper()
		if err == nil || errors.Is(err, fencing.ErrUncertain) || !strings.Contains(err.Error(), "end the data with a newline") {
			t.Errorf("%s: got %v, want a refusal that says what to do", what, err)
		}
	}

	bucket := &s3test.Bucket{}
	require.NoError(t, bucket.Put(t.Context(), key, []byte(document), ""))
	o := require.Must(s3fence.New(s3fence.Config{Store: bucket, Key: key, Guard: guard, Adopt: true}))(t)
	wantRefusal("adopt", o.Advance(t.Context(), holder(1)))
	write(t, o, 1, "old")
	wantRefusal("write", o.Write(t.Context(), holder(1), []byte(document)))
	wantData(t, o, 1, "old")

	// Such data that already has a fence can be read.
	object, etag := rawObject(t, bucket)
	require.NoError(t, bucket.Put(t.Context(), key, bytes.Replace(object, []byte("old"), []byte(document), 1), etag))
	wantData(t, newObject(t, bucket), 2, document)
}
