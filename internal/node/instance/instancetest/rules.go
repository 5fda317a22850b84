package instancetest

var GoodRules = []string{"", "# a comment", "host app app 10.0.0.0/8 scram-sha-256", "local all all peer", `hostssl "replication" app all scram-sha-256`,
	"host all all 10.0.0.0 255.0.0.0 scram-sha-256 # theirs", `host "my db" "app one",app samenet md5`, "hostssl all all ::/0 md5", "host app, other app .example.com scram-sha-256",
	"hostnossl all all fd00:: ffff:: reject", "host all all 127.0.0.1/32 trust", "host all all ::1/128 trust", "host all all samehost trust", "local all all trust",
	"host all all app-1.example.com scram-sha-256", "local all +group peer"}

// BadRules the server itself does not take.
var BadRules = []string{"nonsense a b c", "host all", "hostx all all all scram-sha-256", "host all all 10.0.0.0/33 scram-sha-256",
	"host all all 10.0.0.0 scram-sha-256", "host all all 10.0.0.0 255.0.0.300 scram-sha-256", "host all all 10.0.0.300 255.0.0.0 scram-sha-256", "host all all fd00:: 255.0.0.0 scram-sha-256",
	"host all all ::/129 scram-sha-256", "host all all al/l scram-sha-256", "host all all 10.0.0.0/8 scram-sha-265", "host all all 10.0.0.0/8", "host all all 10.0.0.0/8 scram-sha-256 map",
	"host all all 10.0.0.0/8 scram-sha-256 map=x", "host all all 10.0.0.0/8 peer", "host all all 10.0.0.0/8 cert", "local all all peer nonsense=1", `host "all all all scram-sha-256`,
	"host all all all scram-sha-256 clientcert=verify-ca", "host all all 10.0.0.0 255.0.255.0 scram-sha-256x"}
