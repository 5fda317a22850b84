package setup

import (
	"context"
	"crypto/rand"
	"debug/buildinfo"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/pki"
)

const (
	bucketName   = "backups"
	bucketRegion = "us-east-1"
	bucketPort   = "7070"
	bucketURL    = "s3://" + bucketName + "/pg"
	archiveName  = "lab" // the cluster, stanza or server name

	noMetadataService = "AWS_EC2_METADATA_DISABLED=true"
)

// FindS3Server returns the path of versitygw: on PATH, or where `make deps-test`
// puts it in the checkout that holds this binary.
func FindS3Server() (string, error) {
	if program, err := exec.LookPath("versitygw"); err == nil {
		return program, nil
	}
	if self, err := os.Executable(); err == nil {
		for _, up := range []string{"..", "../.."} {
			if found, _ := filepath.Glob(filepath.Join(self, up, ".tools", "versitygw-v*")); len(found) > 0 {
				return found[len(found)-1], nil
			}
		}
	}
	return "", fmt.Errorf("%w: versitygw, the lab's S3 server; put it on PATH (`go install github.com/versity/versitygw/cmd/versitygw@v1.8.0`), "+
		"or run `make deps-test` in the checkout that holds this binary", ErrMissing)
}

// s3Server is versitygw with one bucket in its host's memory. It uses TLS, which pgBackRest requires.
type s3Server struct {
	host                 place.Host
	accessKey, secretKey string
	version              string
	caPEM                []byte
}

func (s *s3Server) file(name string) string { return path.Join(s.host.RunDir(), name) }

// endpoint uses the host's name, because older pgBackRest cannot verify an IP address.
func (s *s3Server) endpoint() string { return "https://" + net.JoinHostPort(s.host.Name(), bucketPort) }

func startS3Server(ctx context.Context, h place.Host, log io.Writer) (*s3Server, error) {
	s := &s3Server{host: h, accessKey: rand.Text(), secretKey: rand.Text()}
	if err := errors.Join(s.install(ctx), s.issueCertificate(ctx)); err != nil {
		return nil, err
	}
	addr := net.JoinHostPort(h.Addr(), bucketPort)
	p, err := h.Start(ctx, place.Cmd{
		Path: s.file("versitygw"), Stdout: log, Stderr: log,
		Env: []string{"ROOT_ACCESS_KEY=" + s.accessKey, "ROOT_SECRET_KEY=" + s.secretKey, noMetadataService},
		Args: []string{
			"--port", addr, "--cert", s.file("s3.crt"), "--key", s.file("s3.key"), "--quiet", "--keep-alive", "--access-log", s.file("requests"),
			"posix", "--sidecar", s.file("metadata"), s.file("objects"), // older kernels have no user xattrs on tmpfs
		},
	})
	if err != nil {
		return nil, err
	}
	var exited error
	err = until(ctx, "versitygw listens", func() (bool, error) {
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

// install copies the program, because the host's user may be unable to reach the original.
func (s *s3Server) install(ctx context.Context) error {
	name, err := FindS3Server()
	if err != nil {
		return err
	}
	program, err := os.Open(name)
	if err != nil {
		return err
	}
	defer func() { _ = program.Close() }()
	s.version = "unknown"
	if info, err := buildinfo.Read(program); err == nil { // --version knows none after `go install`
		s.version = info.Main.Version
	}
	const script = "cat > versitygw && chmod 700 versitygw && mkdir -p metadata objects/" + bucketName
	_, err = s.host.Run(ctx, place.Cmd{Path: "/bin/sh", Args: []string{"-c", script}, Dir: s.host.RunDir(), Stdin: program})
	return err
}

func (s *s3Server) issueCertificate(ctx context.Context) error {
	from, to := time.Now().Add(-time.Hour), time.Now().AddDate(0, 1, 0)
	ca, err := pki.NewCA("holdfast lab", from, to)
	if err != nil {
		return err
	}
	pair, err := ca.Issue(pki.Request{CommonName: s.host.Name(), Hosts: []string{s.host.Name()}, Server: true, NotBefore: from, NotAfter: to})
	if err != nil {
		return err
	}
	s.caPEM = ca.CertPEM
	return errors.Join(s.host.Put(ctx, s.file("s3.crt"), pair.CertPEM, 0o600), s.host.Put(ctx, s.file("s3.key"), pair.KeyPEM, 0o600))
}

func s3CAFile(h place.Host) string          { return path.Join(h.DataDir(), "s3-ca.crt") }
func s3CredentialsFile(h place.Host) string { return path.Join(h.DataDir(), "s3-credentials") }

// authorize gives a host the server's CA and credentials.
func (s *s3Server) authorize(ctx context.Context, h place.Host) error {
	credentials := fmt.Appendf(nil, "[default]\naws_access_key_id=%s\naws_secret_access_key=%s\n", s.accessKey, s.secretKey)
	return errors.Join(h.Put(ctx, s3CAFile(h), s.caPEM, 0o600), h.Put(ctx, s3CredentialsFile(h), credentials, 0o600))
}

// find runs find(1) in a directory below bucketURL and returns the words that it prints.
func (s *s3Server) find(ctx context.Context, dir string, expression ...string) ([]string, error) {
	root := s.file(path.Join("objects", strings.TrimPrefix(bucketURL, "s3://"), dir))
	out, err := s.host.Run(ctx, place.Cmd{Path: "find", Args: append([]string{root, "-ignore_readdir_race"}, expression...)})
	if err != nil {
		return nil, fmt.Errorf("list the bucket: %w", err)
	}
	return strings.Fields(string(out)), nil
}

// size sums the objects in a directory below bucketURL.
func (s *s3Server) size(ctx context.Context, dir string) (total int64, err error) {
	sizes, err := s.find(ctx, dir, "-type", "f", "-printf", `%s\n`)
	for _, text := range sizes {
		n, err := strconv.ParseInt(text, 10, 64)
		if err != nil {
			return 0, err
		}
		total += n
	}
	return total, err
}

// requests counts the lines of the access log.
func (s *s3Server) requests(ctx context.Context) (int, error) {
	log, err := s.host.Get(ctx, s.file("requests"))
	return strings.Count(string(log), "\n"), err
}
