package node

import (
	"encoding/json"
	"path/filepath"
	"reflect"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/certrenew"
	"github.com/holdfast-db/holdfast/internal/node/description"
	"github.com/holdfast-db/holdfast/internal/node/lineage"
	"github.com/holdfast-db/holdfast/internal/node/membership"
	"github.com/holdfast-db/holdfast/internal/node/membersync"
	"github.com/holdfast-db/holdfast/internal/node/pagecheck"
	"github.com/holdfast-db/holdfast/internal/node/pgimport"
	"github.com/holdfast-db/holdfast/internal/node/pgversion"
	"github.com/holdfast-db/holdfast/internal/node/quorum"
	"github.com/holdfast-db/holdfast/internal/node/recovery"
	"github.com/holdfast-db/holdfast/internal/node/setaside"
	"github.com/holdfast-db/holdfast/internal/node/store"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

func TestReleasedRequests(t *testing.T) {
	var s released.Schema
	s.Add("command", reflect.TypeFor[cluster.Command]())
	s.Add("join", reflect.TypeFor[membersync.JoinRequest]())
	s.Add("joined", reflect.TypeFor[membersync.JoinResponse]())
	s.Add("roster", reflect.TypeFor[membersync.Message]())
	s.Add("member-request", reflect.TypeFor[api.MemberRequest]())
	s.Add("member-reply", reflect.TypeFor[api.MemberReply]())
	s.Add("cluster-request", reflect.TypeFor[api.ClusterRequest]())
	s.Add("settings-request", reflect.TypeFor[api.SettingsRequest]())
	s.Add("settings-reply", reflect.TypeFor[api.SettingsReply]())
	s.Add("backup-request", reflect.TypeFor[backup.Request]())
	s.Add("backup-response", reflect.TypeFor[backup.Response]())
	s.Add("upgrade-request", reflect.TypeFor[api.UpgradeRequest]())
	s.Add("upgrade-reply", reflect.TypeFor[api.UpgradeReply]())
	s.Add("rollback-request", reflect.TypeFor[api.RollbackRequest]())
	s.Add("rollback-reply", reflect.TypeFor[api.RollbackReply]())
	s.Add("proxy-request", reflect.TypeFor[api.ProxyRequest]())
	s.Add("proxy-reply", reflect.TypeFor[api.ProxyReply]())
	s.Add("proxy-hello", reflect.TypeFor[protocol.Hello]())
	s.Add("proxy-update", reflect.TypeFor[protocol.Update]())
	s.Add("import-request", reflect.TypeFor[pgimport.Request]())
	s.Add("import-reply", reflect.TypeFor[pgimport.Reply]())
	s.Add("renewal", reflect.TypeFor[pki.Renewal]())
	released.Keeps(t, "fields/requests.txt", s.Fields, "roster.system string", "import-reply.revision int", "import-reply.member.revision int") // 1.1 reads none of them
	released.Keeps(t, "peer-routes.txt", []string{transport.PathFounding, transport.PathRead, transport.PathPropose, transport.PathStatus, transport.PathAttend, transport.PathCommand,
		transport.PathCredential, transport.PathMembers, transport.PathJoin, api.PathMember, backup.Path, pgimport.Path, api.PathUpgrade, certrenew.Path,
		transport.PathRepair, transport.PathFullCopy, transport.PathLinkSet, pagecheck.Path, api.PathRollback})
}

func TestReleasedFileFields(t *testing.T) {
	var s released.Schema
	s.Add("recovery.json", reflect.TypeFor[recovery.File]())
	s.Add("set-aside.json", reflect.TypeFor[setaside.Yield]())
	s.Add("postgres-version.json", reflect.TypeFor[pgversion.File]())
	s.Add("lineage.json", reflect.TypeFor[lineage.Record]())
	s.Add("origin.json", reflect.TypeFor[lineage.OriginRecord]())
	s.Add("bootstrapped.json", reflect.TypeFor[lineage.BootstrapMarker]())
	s.Add("restored.json", reflect.TypeFor[api.RestoredCopy]())
	s.Add("holdfast-cluster.json", reflect.TypeFor[description.Description]())
	released.Keeps(t, "fields/files.txt", s.Fields)
}

func TestReleasedUpgradeNames(t *testing.T) {
	phases := released.Values("phase", cluster.UpgradeStopping, cluster.UpgradeConverting, cluster.UpgradeCloning, cluster.UpgradeRollingBack,
		cluster.UpgradeAnalyzing, cluster.UpgradeDone, cluster.UpgradeRolledBack)
	ops := released.Values("op", api.UpgradeCheck, api.UpgradeStart, api.UpgradeAbort, api.UpgradeCheckMember)
	released.Keeps(t, "fields/upgrade.txt", append(phases, ops...))
}

// The state is node a's, after a switchover from a to b, `config set`, the join of d, the removal
// of c and a pause. recovery.json is from a later `cluster recover` on a.
func TestReleasedMembershipAndSettings(t *testing.T) {
	released.EachWith(t, "state/members.json", testMembershipAndSettings)
}

func testMembershipAndSettings(t *testing.T, release released.Release) {
	dir := release.Copy(t, "state")
	raftDir := filepath.Join(dir, "register")
	held, err := quorum.Inspect(raftDir)
	if err != nil {
		t.Fatal(err)
	}
	for name, data := range map[string][]byte{
		"Raft log": lastProposal(t, raftDir, held.Last).Data, "recovery.json": release.Read(t, "recovery.json"),
	} {
		var c store.Record
		if err := json.Unmarshal(data, &c); err != nil {
			t.Fatal(err)
		}
		r := c.State
		checkReleasedMembers(t, name, r.Membership)
		if r.Epoch != 2 || r.Primary.Node != "b" || len(r.S) != 2 || len(r.Nodes) != 3 || !r.Paused || !r.CrossZone ||
			r.Settings.Revision != 1 || r.Settings.Values["work_mem"] != "12MB" || len(r.Settings.HBA) != 1 {
			t.Errorf("%s: cluster state %+v", name, r)
		}
		if format := store.FormatOf(r); format != max(c.Format, store.OldestFormat) {
			t.Errorf("%s: the unchanged state now needs format %d, which 1.0 cannot read", name, format)
		}
	}
	if f := released.Decode[recovery.File](t, release.Read(t, "recovery.json")); release != released.Second {
		checkReleasedMembers(t, "the roster of recovery.json", f.Roster)
		if f.Version != 1 {
			t.Errorf("recovery.json has format %d", f.Version)
		}
	}
	roster, err := membership.Load(&config.Node{State: dir})
	if err != nil {
		t.Fatal(err)
	}
	checkReleasedMembers(t, "members.json", roster.Current())
}

func checkReleasedMembers(t *testing.T, source string, m cluster.Membership) {
	t.Helper()
	if m.Version != 3 || len(m.Hosts) != 3 || m.Hosts[2].Name != "d" || m.Hosts[2].ID == "" || m.Hosts[2].Zone != "x" ||
		len(m.Removed) != 1 || m.Removed[0].Name != "c" {
		t.Errorf("%s: membership %+v", source, m)
	}
}
