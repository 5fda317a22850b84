package bucket

import (
	"bytes"
	"cmp"
	"context"
	"crypto/md5"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/aws/smithy-go"
	"golang.org/x/sync/errgroup"
)

// An upload holds one part in memory for each worker, and one more.
const (
	minPartSize = 8 << 20
	maxParts    = 1000 // Scaleway allows no more
	partWorkers = 3
)

// AtMost tells Put that body has at most size bytes. An object above 7.8 GiB needs that, unless body is a file.
func AtMost(body io.Reader, size int64) io.Reader { return boundedBody{body, size} }

type boundedBody struct {
	io.Reader
	size int64
}

// sizeLimit returns the most bytes that body can have, or 0 if that is unknown.
func sizeLimit(body io.Reader) int64 {
	switch body := body.(type) {
	case boundedBody:
		return body.size
	case interface{ Size() int64 }:
		return body.Size()
	case fs.File:
		if info, err := body.Stat(); err == nil {
			return info.Size()
		}
	}
	return 0
}

// partSizeFor returns one size for all parts of an object, as Cloudflare R2 requires.
func partSizeFor(size int64) int64 { return max(minPartSize, (size+maxParts-1)/maxParts) }

func contentMD5(data []byte) *string {
	sum := md5.Sum(data)
	return aws.String(base64.StdEncoding.EncodeToString(sum[:]))
}

func (b *s3Bucket) Put(ctx context.Context, key string, body io.Reader) error {
	if err := checkKeys(key); err != nil {
		return err
	}
	partSize := partSizeFor(sizeLimit(body))
	first, err := io.ReadAll(io.LimitReader(body, partSize))
	if err != nil {
		return err
	}
	if int64(len(first)) == partSize {
		return b.putMultipart(ctx, key, first, body)
	}
	_, err = send(ctx, b, "write", key, func() (*s3.PutObjectOutput, error) {
		return b.client.PutObject(ctx, &s3.PutObjectInput{Bucket: &b.name, Key: &key, Body: bytes.NewReader(first), ContentMD5: contentMD5(first)})
	})
	return err
}

func (b *s3Bucket) putMultipart(ctx context.Context, key string, first []byte, rest io.Reader) error {
	mark := rand.Text()
	upload, err := send(ctx, b, "write", key, func() (*s3.CreateMultipartUploadOutput, error) {
		return b.client.CreateMultipartUpload(ctx, &s3.CreateMultipartUploadInput{Bucket: &b.name, Key: &key, Metadata: map[string]string{uploadMark: mark}})
	})
	if err != nil {
		return err
	}
	parts, err := b.putParts(ctx, key, upload.UploadId, first, rest)
	if err == nil {
		err = b.complete(ctx, key, upload.UploadId, mark, parts)
	}
	if err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
		defer cancel()
		_, _ = repeatRefused(ctx, func() (*s3.AbortMultipartUploadOutput, error) {
			return b.client.AbortMultipartUpload(ctx, &s3.AbortMultipartUploadInput{Bucket: &b.name, Key: &key, UploadId: upload.UploadId})
		})
	}
	return err
}

// uploadMark is the metadata by which an upload recognizes its own object.
const uploadMark = "holdfast-upload"

// complete ends an upload. If the answer is lost, the request is repeated, and some stores then no
// longer know the upload that they have finished.
func (b *s3Bucket) complete(ctx context.Context, key string, id *string, mark string, parts []types.CompletedPart) error {
	_, err := send(ctx, b, "write", key, func() (*s3.CompleteMultipartUploadOutput, error) {
		return b.client.CompleteMultipartUpload(ctx, &s3.CompleteMultipartUploadInput{
			Bucket: &b.name, Key: &key, UploadId: id, MultipartUpload: &types.CompletedMultipartUpload{Parts: parts},
		})
	})
	if _, refused := errors.AsType[smithy.APIError](err); !refused {
		return err
	}
	object, headErr := send(ctx, b, "read", key, func() (*s3.HeadObjectOutput, error) {
		return b.client.HeadObject(ctx, &s3.HeadObjectInput{Bucket: &b.name, Key: &key})
	})
	if headErr == nil && object.Metadata[uploadMark] == mark {
		return nil
	}
	return err
}

func (b *s3Bucket) putParts(ctx context.Context, key string, id *string, next []byte, rest io.Reader) ([]types.CompletedPart, error) {
	g, ctx := errgroup.WithContext(ctx)
	partSize := int64(len(next))
	g.SetLimit(int(max(1, min(partWorkers, 4*partWorkers*minPartSize/partSize))))
	sent := make(chan []byte, partWorkers+1) // buffers to use again; it can hold them all
	var parts []types.CompletedPart
	var err error
	for len(next) > 0 && err == nil {
		data, part := next, types.CompletedPart{PartNumber: aws.Int32(int32(len(parts) + 1)), ETag: new(string)}
		parts = append(parts, part)
		g.Go(func() error {
			out, err := send(ctx, b, "write", key, func() (*s3.UploadPartOutput, error) {
				return b.client.UploadPart(ctx, &s3.UploadPartInput{
					Bucket: &b.name, Key: &key, UploadId: id, PartNumber: part.PartNumber, Body: bytes.NewReader(data), ContentMD5: contentMD5(data),
				})
			})
			if err == nil {
				*part.ETag = aws.ToString(out.ETag)
				sent <- data
			}
			return err
		})
		select {
		case next = <-sent:
		default:
			next = nil
		}
		if room := partSize + bytes.MinRead; int64(cap(next)) < room { // ReadFrom would double it
			next = make([]byte, 0, room)
		}
		buf := bytes.NewBuffer(next[:0])
		_, err = buf.ReadFrom(io.LimitReader(rest, partSize))
		next, err = buf.Bytes(), cmp.Or(err, ctx.Err())
	}
	return parts, cmp.Or(g.Wait(), err)
}

func (b *s3Bucket) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	return b.getVersion(ctx, key, nil)
}

// getVersion reads the current version if id is nil.
func (b *s3Bucket) getVersion(ctx context.Context, key string, id *string) (io.ReadCloser, error) {
	if err := checkKeys(key); err != nil {
		return nil, err
	}
	out, err := send(ctx, b, "read", key, func() (*s3.GetObjectOutput, error) {
		return b.client.GetObject(ctx, &s3.GetObjectInput{Bucket: &b.name, Key: &key, VersionId: id})
	})
	if err != nil {
		return nil, err
	}
	return &download{ctx: ctx, from: b, key: key, version: id, etag: out.ETag, size: aws.ToInt64(out.ContentLength), body: out.Body}, nil
}

// download is an object's body. It resumes after a broken connection.
type download struct {
	ctx     context.Context
	from    *s3Bucket
	key     string
	version *string
	etag    *string
	size    int64
	body    io.ReadCloser
	offset  int64
	broken  error // why body ended early
}

var errCutShort = errors.New("the download was cut short")

func (d *download) Read(p []byte) (int, error) {
	if d.broken == nil {
		if n, err := d.read(p); n > 0 || d.broken == nil {
			return n, err
		}
	}
	var end error
	n, err := send(d.ctx, d.from, "read", d.key, func() (n int, err error) {
		for range maxAttempts {
			if err := d.resume(); err != nil {
				return 0, err
			}
			if n, end = d.read(p); n > 0 || d.broken == nil {
				return n, nil
			}
		}
		return 0, fmt.Errorf("%w: %v", errCutShort, d.broken)
	})
	return n, cmp.Or(err, end)
}

// read returns no error but io.EOF, and records any other in d.broken.
func (d *download) read(p []byte) (n int, err error) {
	n, d.broken = d.body.Read(p)
	d.offset += int64(n)
	if d.broken == io.EOF { //nolint:errorlint // only a bare EOF is the end of the object
		d.broken, err = nil, io.EOF
	}
	return n, err
}

func (d *download) resume() error {
	_ = d.body.Close()
	out, err := d.from.client.GetObject(d.ctx, &s3.GetObjectInput{
		Bucket: &d.from.name, Key: &d.key, VersionId: d.version, Range: aws.String(fmt.Sprintf("bytes=%d-", d.offset)),
	})
	if err != nil {
		return err
	}
	if aws.ToString(out.ETag) != aws.ToString(d.etag) || d.offset > 0 && out.ContentRange == nil {
		_ = out.Body.Close()
		return errors.New("the object changed during the download")
	}
	d.body = out.Body
	return nil
}

func (d *download) Close() error { return d.body.Close() }

// Size lets a Put of this body choose its parts.
func (d *download) Size() int64 { return d.size }
