package chart_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/kubetest"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// startS3 starts a server and stores its credentials under the keys that CloudNativePG's manual uses.
func (r *release) startS3() (endpoint string) {
	r.kubectl("create", "secret", "generic", "s3", "--from-literal=ACCESS_KEY_ID="+s3test.AccessKey, "--from-literal=ACCESS_SECRET_KEY="+s3test.SecretKey)
	return s3test.StartOn(r.t, kubetest.ClientAddr).Endpoint
}

func archiveValues(endpoint, prefix, from string) string {
	values := "s3: {existingSecret: s3, accessKeyIdKey: ACCESS_KEY_ID, secretAccessKeyKey: ACCESS_SECRET_KEY}\n" +
		fmt.Sprintf("archive: {url: 's3://backups/%s', endpoint: %q}\n", prefix, endpoint)
	if from != "" {
		values += fmt.Sprintf("fromArchive: {url: 's3://backups/%s', endpoint: %q}\n", from, endpoint)
	}
	return values
}

func (r *release) awaitBackup() {
	r.t.Helper()
	r.await("a backup", func(s api.Status) bool { return s.Open && s.Archive.Backups > 0 && s.Archive.Error == "" })
}

// awaitArchived waits until the archive has every commit so far.
func (r *release) awaitArchived(uri string) {
	r.t.Helper()
	// The commit of this statement gets the WAL up to the returned position uploaded.
	end, err := query[int64](uri, "INSERT INTO writes VALUES (0) RETURNING (pg_current_wal_insert_lsn() - '0/0')::bigint")
	if err != nil {
		r.t.Fatal(err)
	}
	r.await("the last commits in the archive", func(s api.Status) bool { return int64(s.Archive.StoredLSN) >= end[0] })
}

func TestAllVolumesLost(t *testing.T) {
	t.Parallel()
	r := newRelease(t, "db")
	endpoint := r.startS3()
	r.helm("install", archiveValues(endpoint, "pg", ""), "--wait")
	l := r.startLoad(r.uri())
	r.awaitBackup()
	r.holdfast("db-1", "backup", "verify")
	l.Stop()
	r.awaitArchived(l.uri)

	r.wipe("db-0", "db-1", "db-2")
	r.awaitNote("all its volumes are empty")
	r.uninstall()
	r.helm("install", archiveValues(endpoint, "pg", ""))
	r.awaitNote("holds the backups of an earlier cluster")
	r.uninstall()
	r.helm("install", archiveValues(endpoint, "pg2", "pg/db"), "--wait")
	l.verify(l.uri)
	r.awaitBackup()
}

func TestClusterRollback(t *testing.T) {
	t.Parallel()
	r := newRelease(t, "db")
	r.helm("install", archiveValues(r.startS3(), "pg", ""), "--wait")
	r.awaitBackup()
	l := r.startLoad(r.uri())
	l.Stop()
	deleteAll := func() (xid string) {
		xids, err := query[string](l.uri, "WITH gone AS (DELETE FROM writes) SELECT txid_current()::text")
		if err != nil {
			t.Fatal(err)
		}
		return xids[0]
	}
	r.holdfast("db-1", "undo", deleteAll(), "--yes")
	l.verify(l.uri)
	target := "--to-time=" + time.Now().Format(time.RFC3339Nano)
	deleteAll()
	r.holdfast("db-1", "cluster", "rollback", target, "--yes")
	l.verify(l.uri)
	r.await("a failover to be ready", func(s api.Status) bool { return s.FailoverReady && len(s.S) == 2 })
	if restarts := r.kubectl("get", "pods", "-o", "jsonpath={..restartCount}"); strings.Trim(restarts, "0 \n") != "" {
		t.Errorf("the containers have restarted: %s", restarts)
	}
}

const cnpgCluster = `
apiVersion: postgresql.cnpg.io/v1
kind: Cluster
metadata: {name: old}
spec:
  instances: 1
  imageName: %s
  smartShutdownTimeout: 5
  storage: {size: 1Gi, storageClass: local-path}
  env: [{name: AWS_EC2_METADATA_DISABLED, value: "true"}]
  postgresql:
    parameters: {random_page_cost: "1.5"}
  backup:
    barmanObjectStore:
      destinationPath: s3://backups/cnpg
      endpointURL: %s
      wal: {compression: gzip}
      data: {compression: gzip, immediateCheckpoint: true}
      s3Credentials:
        accessKeyId: {name: s3, key: ACCESS_KEY_ID}
        secretAccessKey: {name: s3, key: ACCESS_SECRET_KEY}
`

// TestMigrateFromCloudNativePG follows the procedure in docs/reference/chart.md.
func TestMigrateFromCloudNativePG(t *testing.T) {
	t.Parallel()
	kubetest.Use(t).NeedOperator()
	r := newRelease(t, "db")
	endpoint := r.startS3()
	r.Kubectl("-n", "cnpg-system", "wait", "deployment", "--all", "--for=condition=Available", "--timeout=3m")
	r.Apply(r.namespace, fmt.Sprintf(cnpgCluster, kubetest.PostgresImage, endpoint))
	r.kubectl("wait", "cluster/old", "--for=condition=Ready", "--timeout=4m")
	psql := func(sql string) string {
		return r.kubectl("exec", "old-1", "-c", "postgres", "--", "psql", "-Atc", sql)
	}
	psql("CREATE ROLE reports LOGIN PASSWORD 'unchanged'")
	l := r.startLoad(r.secret("old-app", "fqdn-uri"))
	r.Apply(r.namespace, `{"apiVersion": "postgresql.cnpg.io/v1", "kind": "Backup", "metadata": {"name": "last"}, "spec": {"cluster": {"name": "old"}}}`)
	r.kubectl("wait", "backup/last", "--for=jsonpath={.status.phase}=completed", "--timeout=3m")
	l.awaitWrites() // these are only in the WAL
	l.Stop()

	psql("SELECT pg_create_restore_point('moved')")
	segment := psql("SELECT pg_walfile_name(pg_switch_wal())")
	r.eventually("segment "+segment, func() error {
		if last := psql("SELECT last_archived_wal FROM pg_stat_archiver"); last < segment {
			return fmt.Errorf("archived up to %s", last)
		}
		return nil
	})
	r.kubectl("annotate", "cluster/old", "cnpg.io/hibernation=on")

	r.helm("install", archiveValues(endpoint, "pg", "cnpg/old"), "--set", "fromArchive.to_name=moved", "--wait")
	l.verify(r.uri())
	_, address, _ := strings.Cut(r.uri(), "@")
	r.awaitResult("postgresql://reports:unchanged@"+address, "SHOW random_page_cost", "1.5")

	after := r.startLoad(r.uri())
	r.holdfast(r.healthy(3), "switchover")
	r.healthy(3)
	after.awaitWrites()
	after.verify(after.uri)
	r.awaitBackup()
	r.holdfast("db-1", "backup", "verify")
	r.await("no alarms", func(s api.Status) bool {
		return len(s.Members) == 3 && !slices.ContainsFunc(s.Members, func(m api.Member) bool { return len(testenv.OwnAlarms(m.Alarms)) > 0 })
	})
}
