package description

import (
	"regexp"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/postgres/hba"
)

// No test can tell every secret from other text, so these err towards leaving a value out. That
// costs the operator one step after a recovery.
var (
	secretName    = regexp.MustCompile(`(?i)pass|pwd|secr|token|key|credential|auth|salt|conninfo|conn_?str|dsn|_command$`)
	secretText    = regexp.MustCompile(`(?i)(pass|pw|secr|token|key)\w*\W?\s*[=:]|\w://|[a-z0-9+]{24}|[0-9a-f]{8}-[0-9a-f]{4}-`)
	plainValue    = regexp.MustCompile(`(?i)^(|on|off|true|false|\d{1,4} ?(ms|s|min|h|d)?)$`)
	urlWithSecret = regexp.MustCompile(`://[^/]*@|://.*\?`)
	ruleOption    = regexp.MustCompile(`(?i)(pas|pw|secr)\w*"?\s*=`)

	// plainArgument is a flag, an absolute path, an IP address, a port or a network interface.
	plainArgument = regexp.MustCompile(`^(--?[a-z]|--[a-z-]+|/[\w./-]*|(\d+(\.\d+){3}|[0-9a-f]*:[0-9a-f]*:[0-9a-f:]*)(/\d+)?|\d{1,5}|(eth|en[ops]|bond|br|vlan|wg)\d[\dsf.]*)$`)
)

// publicSettings returns the settings without the secret ones, which it notes under prefix.
func (d *Description) publicSettings(prefix string, all map[string]string) map[string]string {
	public := map[string]string{}
	for _, name := range sortedKeys(all) {
		if isSecretSetting(name, all[name]) {
			d.Secrets = append(d.Secrets, Secret{Key: prefix + "." + name})
		} else {
			public[name] = all[name]
		}
	}
	return public
}

func isSecretSetting(name, value string) bool {
	if plainValue.MatchString(value) {
		return false
	}
	return secretName.MatchString(name) && !strings.HasSuffix(name, "file") || secretText.MatchString(value)
}

// publicRules returns the rules without those that hold a password, which it notes under key.
func (d *Description) publicRules(key string, all []string) (public []string) {
	for _, rule := range all {
		bare := hba.WithoutComment(rule)
		switch comment, _ := strings.CutPrefix(rule, bare); {
		case ruleOption.MatchString(bare) || urlWithSecret.MatchString(strings.ReplaceAll(bare, "?", "")): // ldapurl has harmless ones
			d.Secrets = append(d.Secrets, Secret{key, hba.WithoutOptions(rule)})
		case comment != "" && (secretName.MatchString(comment) || secretText.MatchString(comment)):
			public = append(public, bare)
		default:
			public = append(public, rule)
		}
	}
	return public
}

func harmlessArguments(args []string) bool {
	return !slices.ContainsFunc(args, func(arg string) bool {
		return !plainArgument.MatchString(arg) || secretName.MatchString(arg) || secretText.MatchString(arg)
	})
}
