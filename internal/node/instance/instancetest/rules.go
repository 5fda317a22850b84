package instancetest

var GoodRules = []string{"", "# a comment", "host app app 10.0.0.0/8 scram-sha-256", "local all all peer", `hostssl "replication" app all scram-sha-256`,
	"host all all 10.0.0.0 255.0.0.0 scram-sha-256 # theirs", `host "my db" "app one",app samenet md5`, "hostssl all all ::/0 md5", "host app, other app .example.com scram-sha-256",
	"hostnossl all all fd00:: ffff:: reject", "host all all 127.0.0.1/32 trust", "host all all ::1/128 trust", "host all all samehost trust", "local all all trust",
	"host all all app-1.example.com scram-sha-256", "local all +group peer",
	`host all all all ldap ldapserver=127.0.0.1 ldapprefix="cn=" ldapsuffix=", dc=example, dc=net"`, "host all all all ldap ldapserver=127.0.0.1,ldapbasedn=o=x",
	`host all all all ldap ldapurl="ldap://127.0.0.1/dc=example,dc=net?uid?sub"`, `host all all all ldap "ldapbasedn=dc=example,dc=net" ldapsearchfilter="(uid=$username)"`,
	`host all all all radius radiusservers="127.0.0.1,127.0.0.2" radiussecrets="""test one"",""test two"""`}

// BadRules the server itself does not take.
var BadRules = []string{"nonsense a b c", "host all", "hostx all all all scram-sha-256", "host all all 10.0.0.0/33 scram-sha-256",
	"host all all 10.0.0.0 scram-sha-256", "host all all 10.0.0.0 255.0.0.300 scram-sha-256", "host all all 10.0.0.300 255.0.0.0 scram-sha-256", "host all all fd00:: 255.0.0.0 scram-sha-256",
	"host all all ::/129 scram-sha-256", "host all all al/l scram-sha-256", "host all all 10.0.0.0/8 scram-sha-265", "host all all 10.0.0.0/8", "host all all 10.0.0.0/8 scram-sha-256 map",
	"host all all 10.0.0.0/8 scram-sha-256 map=x", "host all all 10.0.0.0/8 peer", "host all all 10.0.0.0/8 cert", "local all all peer nonsense=1", `host "all all all scram-sha-256`,
	"host all all all scram-sha-256 clientcert=verify-ca", "host all all 10.0.0.0 255.0.255.0 scram-sha-256x",
	"host all all all ldap ldapserver=127.0.0.1", "host all all all ldap ldapbasedn=dc=example,dc=net", "host all all all ldap ldapprefix=cn= ldapbasedn=o=x",
	"host all all all ldap ldapbasedn=o=x ldapsearchattribute=uid ldapsearchfilter=x", "host all all all radius radiusservers=127.0.0.1",
	"host all all all oauth scope=x", "host all all all sspi", "host all all all bsd"}
