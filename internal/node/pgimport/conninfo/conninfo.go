// Package conninfo turns a user's connection string into a self-contained description of a
// server, which works on any member. Its errors never quote the string, which may hold a password.
package conninfo

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/url"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// Info says how to reach a database. It is part of a stored format.
type Info struct {
	Params   map[string]string `json:"params"` // libpq keywords, without secrets or paths
	Password string            `json:"password,omitempty"`
	Files    map[string][]byte `json:"files,omitempty"` // contents of the TLS files, by keyword
}

// HasSecrets reports whether i has a password or TLS files.
func (i Info) HasSecrets() bool { return i.Password != "" || len(i.Files) > 0 }

// variables maps each supported keyword to its environment variable.
var variables = map[string]string{
	"host": "PGHOST", "port": "PGPORT", "user": "PGUSER", "dbname": "PGDATABASE", "password": "PGPASSWORD",
	"passfile": "PGPASSFILE", "sslmode": "PGSSLMODE", "sslrootcert": "PGSSLROOTCERT", "sslcert": "PGSSLCERT",
	"sslkey": "PGSSLKEY", "channel_binding": "PGCHANNELBINDING", "options": "PGOPTIONS",
}

// ignored are the keywords for which an import chooses its own values.
var ignored = []string{"application_name", "fallback_application_name", "client_encoding", "connect_timeout", "keepalives",
	"keepalives_idle", "keepalives_interval", "keepalives_count", "tcp_user_timeout", "target_session_attrs", "load_balance_hosts"}

const maxFileSize = 256 << 10

// Resolve parses a URI or a keyword string, and completes it from the environment, the password
// file and the TLS files. inline reports whether the string itself holds a password.
func Resolve(text string, getenv func(string) string) (info Info, inline bool, err error) {
	params, err := parse(text)
	if err != nil {
		return info, false, err
	}
	inline = params["password"] != ""
	for key, variable := range variables {
		params[key] = cmp.Or(params[key], getenv(variable))
		if params[key] == "" {
			delete(params, key)
		}
	}
	if err := validate(params); err != nil {
		return info, inline, err
	}
	params["dbname"], params["port"] = cmp.Or(params["dbname"], params["user"]), cmp.Or(params["port"], "5432")
	if strings.HasPrefix(params["sslmode"], "verify-") && params["sslrootcert"] == "" {
		params["sslrootcert"] = filepath.Join(getenv("HOME"), ".postgresql", "root.crt")
	}
	info = Info{Params: params, Password: params["password"], Files: map[string][]byte{}}
	delete(params, "password")
	for _, key := range []string{"sslrootcert", "sslcert", "sslkey"} {
		if path := params[key]; path != "" && path != "system" {
			info.Files[key], err = fileops.ReadLimited(path, maxFileSize)
			if errors.Is(err, fileops.ErrTooLarge) {
				return Info{}, inline, fmt.Errorf("%s is larger than %d kB: keep only the certificates that this server needs", path, maxFileSize>>10)
			}
			if err != nil {
				return Info{}, inline, fmt.Errorf("read %s: %w", key, err)
			}
		}
	}
	if err := fileops.CheckLimit(cmp.Or(params["passfile"], filepath.Join(getenv("HOME"), ".pgpass")), fileops.SmallFileLimit); err != nil {
		return Info{}, inline, fmt.Errorf("read the password file: %w", err)
	}
	config, err := pgconn.ParseConfig(Format(params)) // reads the password file and checks the TLS files
	if err != nil {
		return Info{}, inline, cmp.Or(errors.Unwrap(err), err)
	}
	info.Password = cmp.Or(info.Password, config.Password)
	delete(params, "passfile")
	for key := range info.Files {
		delete(params, key)
	}
	return info, inline, nil
}

func validate(params map[string]string) error {
	for key := range params {
		if slices.Contains(ignored, key) {
			delete(params, key)
		} else if variables[key] == "" {
			return errors.New("it has an unsupported keyword; use only " + strings.Join(slices.Sorted(maps.Keys(variables)), ", "))
		}
	}
	if params["host"] == "" || params["user"] == "" {
		return errors.New("it must name a host and a user, as in postgres://app@db.example.com/shop")
	}
	for port := range strings.SplitSeq(cmp.Or(params["port"], "5432"), ",") {
		if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
			return errors.New("a port is not a number from 1 to 65535")
		}
	}
	return nil
}

func parse(text string) (map[string]string, error) {
	text = strings.TrimSpace(text)
	scheme, rest, _ := strings.Cut(text, "://")
	read := parseKeywords
	if scheme == "postgres" || scheme == "postgresql" {
		read, text = parseURI, rest
	}
	params, err := read(text)
	for _, value := range params {
		if strings.ContainsRune(value, 0) {
			return nil, errors.New("it contains a zero byte")
		}
	}
	return params, err
}

var errURI = errors.New("it is not a valid URI; percent-encode characters such as @, / and % in its parts")

func parseURI(rest string) (map[string]string, error) {
	rest, query, _ := strings.Cut(rest, "?")
	authority, database, _ := strings.Cut(rest, "/")
	raw := map[string]string{"dbname": database}
	if userinfo, addresses, found := strings.CutLast(authority, "@"); found {
		raw["user"], raw["password"], _ = strings.Cut(userinfo, ":")
		authority = addresses
	}
	if strings.Contains(database, "@") { // probably the end of a password
		return nil, errURI
	}
	if authority != "" {
		var hosts, ports []string
		for address := range strings.SplitSeq(authority, ",") {
			host, port, err := net.SplitHostPort(address)
			if err != nil {
				host = strings.Trim(address, "[]")
			}
			hosts, ports = append(hosts, host), append(ports, cmp.Or(port, "5432"))
		}
		raw["host"], raw["port"] = strings.Join(hosts, ","), strings.Join(ports, ",")
	}
	for pair := range strings.FieldsFuncSeq(query, func(r rune) bool { return r == '&' }) {
		key, value, ok := strings.Cut(pair, "=")
		if !ok {
			return nil, errURI
		}
		raw[key] = value
	}
	for key, value := range raw {
		var err error
		if raw[key], err = url.PathUnescape(value); err != nil {
			return nil, errURI
		}
	}
	return raw, nil
}

const spaces = " \t\n\r\v\f"

func parseKeywords(text string) (map[string]string, error) {
	params := map[string]string{}
	for ; text != ""; text = strings.TrimLeft(text, spaces) {
		key, rest, ok := strings.Cut(text, "=")
		if !ok {
			return nil, errors.New("it is neither a postgres:// URI nor a list of keyword=value pairs")
		}
		rest, quoted := strings.CutPrefix(strings.TrimLeft(rest, spaces), "'")
		ends := spaces
		if quoted {
			ends = "'"
		}
		var value strings.Builder
		i := 0
		for ; i < len(rest) && strings.IndexByte(ends, rest[i]) < 0; i++ {
			if rest[i] == '\\' && i+1 < len(rest) {
				i++
			}
			value.WriteByte(rest[i])
		}
		if quoted && i == len(rest) {
			return nil, errors.New("a quotation mark is not closed")
		}
		params[strings.TrimSpace(key)], text = value.String(), rest[min(i+1, len(rest)):]
	}
	return params, nil
}

// Format writes params as a keyword string.
func Format(params map[string]string) string {
	escape := strings.NewReplacer(`\`, `\\`, `'`, `\'`)
	var pairs []string
	for _, key := range slices.Sorted(maps.Keys(params)) {
		pairs = append(pairs, key+"='"+escape.Replace(params[key])+"'")
	}
	return strings.Join(pairs, " ")
}

// String names the database for people, without secrets.
func (i Info) String() string {
	hosts, ports := strings.Split(i.Params["host"], ","), strings.Split(i.Params["port"], ",")
	for n, host := range hosts {
		hosts[n] = net.JoinHostPort(host, ports[min(n, len(ports)-1)])
	}
	return i.Params["user"] + "@" + strings.Join(hosts, ",") + "/" + i.Params["dbname"]
}
