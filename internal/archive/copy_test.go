package archive

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/holdfast-db/holdfast/internal/infra/bucket/buckettest"
)

// copyCase is an archive with a segment and a tail, and a way to copy it.
type copyCase struct {
	src, dst *Archive
	mirror   *Mirror // nil for Copy
}

func newCopyCase(t *testing.T, encrypted, hasKey, mirror bool) (c copyCase) {
	c.src, _ = newMemoryArchive(0)
	c.dst, _ = newMemoryArchive(0)
	key, _ := age.GenerateHybridIdentity()
	if encrypted {
		c.src.recipients = []age.Recipient{key.Recipient()}
	}
	if hasKey {
		c.src.identities = []age.Identity{key}
	}
	if mirror {
		c.mirror = &Mirror{}
	}
	ctx, next, data := t.Context(), nthSegment(1, 2), []byte("tail")
	_, err := c.src.Claim(ctx, testIdentity)
	must(t, cmp.Or(err, c.src.PutSegments(ctx, []SegmentData{{nthSegment(1, 1), make([]byte, testSegment)}}),
		c.src.PutTail(ctx, next, 1, next.Start, data, time.Time{}, Digest(data))))
	return c
}

// run returns the keys that were left out.
func (c copyCase) run(t *testing.T) []string {
	var r CopyResult
	var err error
	if c.mirror == nil {
		r, err = Copy(t.Context(), c.dst, c.src, nil)
	} else {
		r, err = c.mirror.Update(t.Context(), c.dst, c.src, Contained)
	}
	must(t, err)
	return r.Corrupt
}

func TestDamagedWALDoesNotSpread(t *testing.T) {
	for fault, damage := range map[string]func([]byte) []byte{
		"longer":  func(b []byte) []byte { return append(b, "junk\n"...) },
		"shorter": func(b []byte) []byte { return b[:len(b)-5] },
	} {
		for variant := range 16 {
			encrypted, hasKey, mirror, dir := variant&1 > 0, variant&2 > 0, variant&4 > 0, []string{walDir, tailDir}[variant/8]
			t.Run(fmt.Sprintf("%s %s encrypted=%t key=%t mirror=%t", fault, dir, encrypted, hasKey, mirror), func(t *testing.T) {
				c := newCopyCase(t, encrypted, hasKey, mirror)
				key := buckettest.Keys(t, c.src.Bucket, dir)[0]
				sound := buckettest.Get(t, c.src.Bucket, key)
				damaged := damage(slices.Clone(sound))
				buckettest.Put(t, c.src.Bucket, key, damaged)
				if left := c.run(t); !slices.Equal(left, []string{key}) || len(buckettest.Keys(t, c.dst.Bucket, key)) > 0 {
					t.Errorf("the first copy left out %v", left)
				}
				for i, step := range []struct {
					in   *Archive
					data []byte
				}{{c.src, sound}, {c.dst, damaged}, {c.src, damaged}} {
					buckettest.Put(t, step.in.Bucket, key, step.data)
					c.run(t)
					if !bytes.Equal(buckettest.Get(t, c.dst.Bucket, key), sound) {
						t.Errorf("the copy is damaged after step %d", i)
					}
				}
			})
		}
	}
}

func TestCopyChecksEncryptedWALWithTheKey(t *testing.T) {
	c := newCopyCase(t, true, true, false)
	key := buckettest.Keys(t, c.src.Bucket, walDir)[0]
	data := buckettest.Get(t, c.src.Bucket, key)
	data[len(data)-40] ^= 1 // in the contents; a damaged header looks like one for another key
	buckettest.Put(t, c.src.Bucket, key, data)
	if left := c.run(t); !slices.Equal(left, []string{key}) {
		t.Errorf("left out %v", left)
	}
}

func TestCopyNamesTheBackupsThatItOmits(t *testing.T) {
	c := newCopyCase(t, false, false, false)
	b := putBackup(t, c.src, hour(1), 1, 1)
	must(t, c.src.Bucket.Delete(t.Context(), b.Files[0].Key))
	if r, err := Copy(t.Context(), c.dst, c.src, nil); err != nil || !slices.Equal(r.Damaged, []string{b.ID}) {
		t.Errorf("%+v, %v", r, err)
	}
}

func TestMirrorIsIncompleteUntilABackupPassesTheDamage(t *testing.T) {
	c := newCopyCase(t, true, false, true)
	buckettest.Put(t, c.src.Bucket, buckettest.Keys(t, c.src.Bucket, walDir)[0], []byte("short"))
	must(t, c.src.PutSegments(t.Context(), []SegmentData{{nthSegment(1, 2), make([]byte, testSegment)}}))
	for n, complete := range []bool{false, true} {
		putBackup(t, c.src, hour(n), 1, n+1)
		r, err := c.mirror.Update(t.Context(), c.dst, c.src, Contained)
		must(t, err)
		if err := c.mirror.CheckComplete(t.Context(), c.dst, r); (err == nil) != complete {
			t.Errorf("with a backup in segment %d: %v", n+1, err)
		}
	}
}
