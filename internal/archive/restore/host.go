package restore

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net"
	"os"
	"os/user"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
	"github.com/holdfast-db/holdfast/internal/sys/hostmemory"
)

// Recovery proves most settings, because it runs with them. This file adapts to the host those
// that are overridden for it: memory, TLS, sockets and addresses.

var isOn = regexp.MustCompile(`(?i)^(on|t(ru?e?)?|y(es?)?|1)$`)

// hostSettings returns what the server needs in addition to start on this host.
func (j *job) hostSettings(ctx context.Context, kept map[string]string) map[string]string {
	added := map[string]string{}
	for _, file := range []string{cmp.Or(kept["ssl_cert_file"], "server.crt"), cmp.Or(kept["ssl_key_file"], "server.key"), kept["ssl_ca_file"], kept["ssl_crl_file"], kept["ssl_dh_params_file"]} {
		if file != "" && isOn.MatchString(kept["ssl"]) && !j.install.CanRead(ctx, j.Dir, file) {
			added["ssl"] = "off"
			j.note("TLS is off, because user %s cannot read %s on this host.", j.install.User, file)
			break
		}
	}
	if group := kept["unix_socket_group"]; group != "" {
		if _, err := user.LookupGroup(group); err != nil {
			added["unix_socket_group"] = ""
			j.note("unix_socket_group is unset, because this host has no group %s.", group)
		}
	}
	unwritable := func(dir string) bool { return !strings.HasPrefix(dir, "@") && !j.install.CanWrite(ctx, dir) }
	sockets := splitList(cmp.Or(kept["unix_socket_directories"], "/var/run/postgresql"))
	switch usable := slices.DeleteFunc(slices.Clone(sockets), unwritable); {
	case len(usable) == 0:
		added["unix_socket_directories"] = "/tmp"
		j.note("The server's Unix socket is in /tmp: give psql -h /tmp, and the port with -p.")
	case len(usable) < len(sockets):
		added["unix_socket_directories"] = `"` + strings.Join(usable, `", "`) + `"`
		j.note("unix_socket_directories is %s, because user %s cannot write to the others on this host.", strings.Join(usable, ", "), j.install.User)
	}
	addresses := splitList(kept["listen_addresses"])
	if len(addresses) > 0 && !j.given("listen_addresses") && !slices.ContainsFunc(addresses, func(a string) bool { return isLocalAddress(ctx, a) }) {
		added["listen_addresses"] = "localhost"
		j.note("listen_addresses is localhost, because this host does not have the address %s.", strings.Join(addresses, " or "))
	}
	return added
}

// given reports whether the user has chosen a setting's value.
func (j *job) given(name string) bool {
	return slices.ContainsFunc(slices.Collect(maps.Keys(j.Settings)), func(set string) bool { return strings.EqualFold(set, name) })
}

func splitList(value string) (items []string) {
	for item := range strings.SplitSeq(value, ",") {
		if item = strings.Trim(item, ` "`); item != "" {
			items = append(items, item)
		}
	}
	return items
}

// isLocalAddress reports whether PostgreSQL can listen on an entry of listen_addresses.
func isLocalAddress(ctx context.Context, host string) bool {
	if host == "*" || host == "localhost" {
		return true
	}
	own, err := net.InterfaceAddrs()
	if err != nil {
		return true // without proof, the setting stays
	}
	ips, _ := net.DefaultResolver.LookupIP(ctx, "ip", host) // an unknown name has none
	return slices.ContainsFunc(ips, func(ip net.IP) bool {
		return ip.IsUnspecified() || ip.IsLoopback() || slices.ContainsFunc(own, func(a net.Addr) bool {
			network, ok := a.(*net.IPNet)
			return ok && network.IP.Equal(ip)
		})
	})
}

// defaultBuffers is PostgreSQL's shared_buffers, with which recovery runs.
const defaultBuffers = 128 << 20

type setting struct{ name, value string }

// memoryReductions returns the changes that lower the server's demand on the host, in the order to
// try them. The first required ones are needed even if the server starts: the kernel grants shared
// memory beyond a container's limit, and kills the server that uses it. memory is 0 if unknown.
func memoryReductions(configured map[string]string, memory int64) (steps []setting, required int) {
	buffers, share := bufferBytes(configured["shared_buffers"]), max(memory/4, defaultBuffers)
	quarter := setting{"shared_buffers", fmt.Sprintf("%dMB", share>>20)}
	if memory > 0 && buffers > max(memory/4*3, share) {
		steps, required, buffers = append(steps, quarter), 1, share
	}
	if isOn.MatchString(configured["huge_pages"]) {
		steps = append(steps, setting{"huge_pages", "try"})
	}
	for _, s := range []setting{{"min_dynamic_shared_memory", "0"}, {"wal_buffers", "-1"}} {
		if value := configured[s.name]; value != "" && value != s.value {
			steps = append(steps, s)
		}
	}
	if buffers > share {
		steps = append(steps, quarter)
	}
	if min(buffers, share) > defaultBuffers {
		steps = append(steps, setting{"shared_buffers", "128MB"})
	}
	return steps, required
}

var bufferUnits = map[string]float64{"": 8 << 10, "B": 1, "kB": 1 << 10, "MB": 1 << 20, "GB": 1 << 30, "TB": 1 << 40}

// bufferBytes reads a value of shared_buffers. It returns 0 for a malformed one.
func bufferBytes(value string) int64 {
	number := strings.TrimRight(value, "kMGTB ")
	n, _ := strconv.ParseFloat(strings.TrimSpace(number), 64)
	return int64(n * bufferUnits[strings.TrimSpace(value[len(number):])])
}

// fitMemory returns the lower settings with which PostgreSQL gets its shared memory on this host. If
// none help, it returns only the required ones, and recovery reports the cause.
func (j *job) fitMemory(ctx context.Context, configured map[string]string) map[string]string {
	steps, required := memoryReductions(configured, hostmemory.Read(os.DirFS("/"), 0, 0).Limit)
	changes := func(n int) map[string]string {
		m := map[string]string{}
		for _, s := range steps[:n] {
			if !j.given(s.name) {
				m[s.name] = s.value
			}
		}
		return m
	}
	lowered := changes(required)
	for n := required; n <= len(steps) && len(changes(len(steps))) > 0; n++ {
		if j.getsSharedMemory(ctx, changes(n)) {
			lowered = changes(n)
			break
		}
	}
	for _, name := range slices.Sorted(maps.Keys(lowered)) {
		j.note("%s is %s instead of %s, because this host lacks the memory.", name, lowered[name], configured[name])
	}
	return lowered
}

// getsSharedMemory has PostgreSQL create its shared memory and exit. That changes no data.
func (j *job) getsSharedMemory(ctx context.Context, settings map[string]string) bool {
	args := []string{"--check", "-D", j.Dir}
	if j.backup.Major() < 15 {
		args = []string{"--boot", "-x0", "-D", j.Dir}
	}
	for name, value := range settings {
		args = append(args, "-c", name+"="+value)
	}
	_, err := localpg.Output(j.install.Command(ctx, j.Dir, "postgres", args...))
	return err == nil
}
