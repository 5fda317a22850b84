package pool

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"strings"

	"github.com/jackc/pgx/v5/pgproto3"
)

// The formats are in "Message Formats" in the PostgreSQL manual.
const (
	headerSize = 5
	bufferSize = 8192 // as in Postgres
	maxMessage = 1 << 30
	// maxLoginMessage bounds a message from a client that has not authenticated.
	maxLoginMessage = 2048
)

var errMalformed = errors.New("malformed message")

// wire is a connection after the startup packet. One goroutine may read while another writes.
type wire struct {
	net.Conn
	in  *bufio.Reader
	out *bufio.Writer
}

func newWire(c net.Conn) wire {
	return wire{c, bufio.NewReaderSize(c, bufferSize), bufio.NewWriterSize(c, bufferSize)}
}

// next returns the type and the whole size of the next message, and consumes nothing.
func (w wire) next() (kind byte, size int, err error) {
	head, err := w.in.Peek(headerSize)
	if err != nil {
		return 0, 0, err
	}
	return header(head)
}

// header returns the type and the whole size of the message with which head begins.
func header(head []byte) (kind byte, size int, err error) {
	if len(head) < headerSize {
		return 0, 0, errMalformed
	}
	n := binary.BigEndian.Uint32(head[1:])
	if n < 4 || n > maxMessage {
		return 0, 0, errMalformed
	}
	return head[0], int(n) + 1, nil
}

// peek returns as much of the next message's body as fits the buffer.
func (w wire) peek(size int) ([]byte, error) {
	b, err := w.in.Peek(min(size, bufferSize))
	if err != nil {
		return nil, err
	}
	return b[headerSize:], nil
}

// take consumes the next message, and returns it with its header.
func (w wire) take(size int) ([]byte, error) {
	if size <= maxHeldParse {
		b := make([]byte, size)
		_, err := io.ReadFull(w.in, b)
		return b, err
	}
	var b bytes.Buffer // grows only as the bytes arrive
	_, err := io.CopyN(&b, w.in, int64(size))
	return b.Bytes(), err
}

// receive consumes the next message, and returns its body.
func (w wire) receive(limit int) (kind byte, body []byte, err error) {
	kind, size, err := w.next()
	if err == nil && size > limit {
		err = errMalformed
	}
	if err == nil {
		body, err = w.take(size)
	}
	if err != nil {
		return 0, nil, err
	}
	return kind, body[headerSize:], nil
}

// forward copies size bytes, and flushes unless another message is waiting. It reports only errors
// in reading, because whoever reads from the other connection notices that it has failed.
func (w wire) forward(to *bufio.Writer, size int) error {
	for size > 0 {
		if w.in.Buffered() == 0 {
			_ = to.Flush()
			if _, err := w.in.Peek(1); err != nil {
				return err
			}
		}
		b, _ := w.in.Peek(min(size, w.in.Buffered()))
		_, _ = to.Write(b)
		_, _ = w.in.Discard(len(b))
		size -= len(b)
	}
	if w.in.Buffered() < headerSize {
		_ = to.Flush()
	}
	return nil
}

// encode concatenates messages. Encoding fails only for one of more than a gigabyte.
func encode(messages ...pgproto3.Message) (b []byte) {
	for _, m := range messages {
		b, _ = m.Encode(b)
	}
	return b
}

// send writes messages past the buffer.
func (w wire) send(messages ...pgproto3.Message) error {
	_, err := w.Write(encode(messages...))
	return err
}

// cString splits off a string that ends with a zero byte.
func cString(b []byte) (s, rest []byte) {
	s, rest, _ = bytes.Cut(b, []byte{0})
	return s, rest
}

// parseStartup returns the parameters of a startup packet, which begins with its length and version.
func parseStartup(packet []byte) (map[string]string, error) {
	if len(packet) < 9 {
		return nil, errMalformed
	}
	params := map[string]string{}
	for rest := packet[8:]; len(rest) != 1 || rest[0] != 0; {
		var name, value []byte
		name, rest = cString(rest)
		if value, rest = cString(rest); len(name) == 0 || len(rest) == 0 {
			return nil, errMalformed
		}
		params[string(name)] = string(value)
	}
	return params, nil
}

// SQLSTATEs that the pool sends or acts on.
const (
	protocolViolation     = "08P01"
	connectionFailure     = "08006"
	outcomeUnknown        = "08007"
	notSupported          = "0A000"
	unknownStatement      = "26000"
	notAuthorized         = "28000"
	invalidPassword       = "28P01"
	insufficientPrivilege = "42501"
	tooManyConnections    = "53300"
	queryCanceled         = "57014"
	adminShutdown         = "57P01"
	cannotConnectNow      = "57P03"
)

// sqlError is an ErrorResponse from Postgres, or for a client.
type sqlError struct {
	pgproto3.ErrorResponse
	own            bool // it is not from Postgres
	beforePassword bool // Postgres refused a login without asking for one
}

func (e *sqlError) Error() string { return e.Message }

// isServerFull tells a lack of connections from a role's or a database's limit, which these routines check.
func (e *sqlError) isServerFull() bool {
	return e.Code == tooManyConnections && e.Routine != "InitializeSessionUserId" && e.Routine != "CheckMyDatabase"
}

func hasCode(err error, code string) bool {
	e, ok := errors.AsType[*sqlError](err)
	return ok && e.Code == code
}

// isFatal reports whether the start of an ErrorResponse ends the session.
func isFatal(body []byte) bool {
	return bytes.HasPrefix(body, []byte("SFATAL\x00")) || bytes.Contains(body, []byte("\x00VFATAL\x00"))
}

// isUnconfirmedCommit reports whether a NoticeResponse says that a commit has stopped waiting for the standbys.
// It goes by the routine, because the text may be translated.
func isUnconfirmedCommit(body []byte) bool {
	return bytes.Contains(body, []byte("\x00RSyncRepWaitForLSN\x00"))
}

func decodeError(body []byte) *sqlError {
	e := &sqlError{}
	if e.Decode(body) != nil {
		return ownError(protocolViolation, "the server sent a malformed error")
	}
	return e
}

const ownPrefix = "holdfast proxy: "

func ownError(code, message string) *sqlError {
	return &sqlError{own: true, ErrorResponse: pgproto3.ErrorResponse{Code: code, Message: ownPrefix + strings.ReplaceAll(message, "\x00", "")}}
}

// fatal returns the message that ends a client's session.
func (e *sqlError) fatal() *pgproto3.ErrorResponse {
	m := e.ErrorResponse
	m.Severity, m.SeverityUnlocalized = "FATAL", "FATAL"
	return &m
}

// frame puts a header before a message's body.
func frame(kind byte, body []byte) []byte {
	return append(binary.BigEndian.AppendUint32([]byte{kind}, uint32(4+len(body))), body...)
}
