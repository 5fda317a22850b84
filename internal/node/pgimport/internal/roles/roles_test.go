package roles

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/settings"
)

func TestPlanRoles(t *testing.T) {
	const scram = "SCRAM-SHA-256$x"
	source := []Role{
		{Name: "new'", Attributes: "LOGIN", Password: scram, Comment: "NULL", Settings: []string{"work_mem=1MB", "gone=1"},
			MemberOf: []membership{{Role: "theirs", Admin: true}}},
		{Name: "ours", Attributes: "LOGIN", Password: "md5x", Comment: "NULL"},
		{Name: "theirs", Attributes: "SUPERUSER", Password: scram, MemberOf: []membership{{Role: "pg_monitor", Options: "INHERIT false, SET true"}}},
	}
	target := []Role{
		{Name: "dropped", Login: true},
		{Name: "ours", Attributes: "LOGIN", Password: scram, Comment: "NULL", MemberOf: []membership{{Role: "revoked"}}},
		{Name: "theirs", MemberOf: []membership{{Role: "local"}}},
	}
	got, created := planRoles(newSets(source, target, []string{"ours", "dropped"}, 15), settings.Names{"work_mem"})
	want := []string{`CREATE ROLE "new'"`, `ALTER ROLE "new'" LOGIN`, `ALTER ROLE "new'" PASSWORD 'SCRAM-SHA-256$x'`, `ALTER ROLE "dropped" NOLOGIN`,
		`REVOKE "revoked" FROM "ours" CASCADE`, `GRANT "theirs" TO "new'" WITH ADMIN OPTION`,
		`ALTER ROLE "new'" RESET ALL`, `ALTER ROLE "new'" SET "work_mem" = '1MB'`}
	if !slices.Equal(got, want) || !slices.Equal(created, []string{"new'"}) {
		t.Errorf("created %q with\n%s", created, strings.Join(got, "\n"))
	}
	if again, _ := planRoles(newSets(source[1:], source[1:], []string{"ours", "theirs"}, 17), nil); len(again) > 0 {
		t.Errorf("equal roles need %q", again)
	}
}

func TestCarriedRights(t *testing.T) {
	const all, plain = "SUPERUSER LOGIN REPLICATION BYPASSRLS", "NOSUPERUSER LOGIN REPLICATION BYPASSRLS"
	groups := []membership{{Role: "pg_signal_backend"}, {Role: "readers"}, {Role: ImportRole}}
	source := []Role{
		{Name: "app", Attributes: plain, MemberOf: groups}, {Name: ImportRole, Attributes: plain},
		{Name: "mine", Attributes: all, Super: true, Held: true}, {Name: "theirs", Attributes: all, Super: true},
		{Name: "definer", Attributes: all, Super: true}, {Name: "rdsadmin", Attributes: all, Super: true},
	}
	for i := range source {
		source[i].Login, source[i].Password = true, "x"
	}
	const others = `mine SUPERUSER LOGIN REPLICATION BYPASSRLS "x" []
theirs NOSUPERUSER NOLOGIN NOREPLICATION NOBYPASSRLS "" []
definer SUPERUSER NOLOGIN NOREPLICATION NOBYPASSRLS "" []
rdsadmin NOSUPERUSER NOLOGIN NOREPLICATION NOBYPASSRLS "" []
`
	for self, app := range map[string]string{
		ImportRole: `app NOSUPERUSER LOGIN REPLICATION BYPASSRLS "x" [{pg_signal_backend false  } {readers false  }]`,
		"app":      `app NOSUPERUSER LOGIN NOREPLICATION NOBYPASSRLS "x" [{readers false  }]`,
	} {
		got := ""
		for _, r := range carry(source, self, []string{"definer", "rdsadmin"}).Roles {
			got += fmt.Sprintf("%s %s %q %v\n", r.Name, r.Attributes, r.Password, r.MemberOf)
		}
		if got != app+"\n"+others {
			t.Errorf("as %s:\n%s", self, got)
		}
	}
}
