// Package s3 runs the lab's bucket on a host.
package s3

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"path"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// The bucket, and the prefix below which setups keep their objects.
const (
	Bucket = "backups"
	Prefix = "db"
	URL    = "s3://" + Bucket + "/" + Prefix
	Region = "us-east-1"

	// NoMetadataService keeps AWS clients from looking for instance credentials.
	NoMetadataService = "AWS_EC2_METADATA_DISABLED=true"

	port = "7070"
)

// Program is the S3 server.
var Program = setup.Program{
	Name: "versitygw", Portable: true,
	Install: "it is the lab's S3 server: run `go install github.com/versity/versitygw/cmd/versitygw@v1.12.0`, or `make deps-test` in the checkout that holds this binary",
}

// Server is versitygw with one bucket on its host's disk, or in memory if there is none.
// It uses TLS, which pgBackRest requires.
type Server struct {
	host                 place.Host
	AccessKey, SecretKey string
	Version              string
	caPEM                []byte
	roundTrip            atomic.Int64 // see Delay
	relaying             bool
}

func (s *Server) file(name string) string {
	return path.Join(cmp.Or(s.host.DataDir(), s.host.RunDir()), name)
}

// Endpoint is the server's URL.
func (s *Server) Endpoint() string {
	if s.roundTrip.Load() > 0 {
		return "https://" + net.JoinHostPort(s.host.Addr(), delayedPort)
	}
	return "https://" + net.JoinHostPort(s.host.Addr(), port)
}

// NamedEndpoint uses the host's name, for clients that cannot verify an IP address.
func (s *Server) NamedEndpoint() string { return "https://" + net.JoinHostPort(s.host.Name(), port) }

// Start starts the server with new credentials.
func Start(ctx context.Context, h place.Host, log io.Writer) (*Server, error) {
	s := &Server{host: h, AccessKey: rand.Text(), SecretKey: rand.Text(), Version: cmp.Or(Program.ModuleVersion(), "unknown")}
	program, err := Program.On(ctx, h)
	if err != nil {
		return nil, err
	}
	_, err = setup.Shell(ctx, h, `mkdir -p "$@"`, s.file("metadata"), s.file("objects/"+Bucket))
	if err := errors.Join(err, s.issueCertificate(ctx)); err != nil {
		return nil, err
	}
	addr := net.JoinHostPort(h.Addr(), port)
	p, err := h.Start(ctx, place.Cmd{
		Path: program, Stdout: log, Stderr: log,
		Env: []string{"ROOT_ACCESS_KEY=" + s.AccessKey, "ROOT_SECRET_KEY=" + s.SecretKey, NoMetadataService},
		Args: []string{
			"--port", addr, "--cert", s.file("s3.crt"), "--key", s.file("s3.key"), "--quiet", "--keep-alive", "--access-log", s.file("requests"),
			"posix", "--sidecar", s.file("metadata"), s.file("objects"), // older kernels have no user xattrs on tmpfs
		},
	})
	if err != nil {
		return nil, err
	}
	var exited error
	err = setup.Until(ctx, "versitygw listens", func() (bool, error) {
		select {
		case <-p.Done():
			exited = errors.Join(fmt.Errorf("versitygw exited: see %s.log", h.Name()), p.Wait())
			return true, nil
		default:
		}
		conn, err := h.Dial(ctx, "tcp", addr)
		if err != nil {
			return false, err
		}
		return true, conn.Close()
	})
	return s, errors.Join(err, exited)
}

func (s *Server) issueCertificate(ctx context.Context) error {
	from, to := time.Now().Add(-time.Hour), time.Now().AddDate(0, 1, 0)
	ca, err := pki.NewCA("holdfast lab", from, to)
	if err != nil {
		return err
	}
	pair, err := ca.Issue(pki.Request{CommonName: s.host.Name(), Hosts: []string{s.host.Name(), s.host.Addr()}, Server: true, NotBefore: from, NotAfter: to})
	if err != nil {
		return err
	}
	s.caPEM = ca.CertPEM
	if err := s.host.Put(ctx, s.file("s3.crt"), pair.CertPEM, 0o600); err != nil {
		return err
	}
	return s.host.Put(ctx, s.file("s3.key"), pair.KeyPEM, 0o600)
}

// CAFile is where Authorize puts the CA.
func CAFile(h place.Host) string { return path.Join(h.DataDir(), "s3-ca.crt") }

// CredentialsFile is where Authorize puts the keys, in the format of the AWS CLI.
func CredentialsFile(h place.Host) string { return path.Join(h.DataDir(), "s3-credentials") }

// Authorize gives a host the server's CA and credentials.
func (s *Server) Authorize(ctx context.Context, h place.Host) error {
	credentials := fmt.Appendf(nil, "[default]\naws_access_key_id=%s\naws_secret_access_key=%s\n", s.AccessKey, s.SecretKey)
	if err := h.Put(ctx, CAFile(h), s.caPEM, 0o600); err != nil {
		return err
	}
	return h.Put(ctx, CredentialsFile(h), credentials, 0o600)
}

// Find runs find(1) in a directory below URL and returns the words that it prints.
func (s *Server) Find(ctx context.Context, dir string, expression ...string) ([]string, error) {
	root := s.file(path.Join("objects", strings.TrimPrefix(URL, "s3://"), dir))
	out, err := s.host.Run(ctx, place.Cmd{Path: "find", Args: append([]string{root, "-ignore_readdir_race"}, expression...)})
	if err != nil {
		return nil, fmt.Errorf("list the bucket: %w", err)
	}
	return strings.Fields(string(out)), nil
}

// Size sums the objects in a directory below URL.
func (s *Server) Size(ctx context.Context, dir string) (total int64, err error) {
	sizes, err := s.Find(ctx, dir, "-type", "f", "-printf", `%s\n`)
	for _, text := range sizes {
		n, err := strconv.ParseInt(text, 10, 64)
		if err != nil {
			return 0, err
		}
		total += n
	}
	return total, err
}

// Requests counts the lines of the access log.
func (s *Server) Requests(ctx context.Context) (int, error) {
	log, err := s.host.Get(ctx, s.file("requests"))
	return strings.Count(string(log), "\n"), err
}

// Clear deletes every object below URL.
func (s *Server) Clear(ctx context.Context) error {
	_, err := setup.Shell(ctx, s.host, `rm -rf "$@"`, s.file(path.Join("objects", Bucket, Prefix)), s.file(path.Join("metadata", Bucket, Prefix)))
	return err
}
