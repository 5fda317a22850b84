package config

import (
	"errors"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
)

// ParseNotify reads a file that holds only a notify section. file appears in errors only.
func ParseNotify(file string, data []byte) (notify.Settings, error) {
	var doc struct {
		Notify notify.Settings `yaml:"notify"`
	}
	src, err := decodeFile(file, data, &doc, "the file is empty; see docs/notifications.md for a notify section")
	if err != nil {
		return doc.Notify, err
	}
	if err = notifyError(doc.Notify.Validate()); err == nil && !doc.Notify.Enabled() {
		err = at("notify", errors.New("nobody would be told; set webhook, email, command or ping"))
	}
	if err != nil {
		return doc.Notify, src.locate(err)
	}
	return doc.Notify, nil
}

func notifyError(e *notify.KeyError) error {
	if e == nil {
		return nil
	}
	return at("notify."+e.Key, e)
}

// CheckNotifyFiles checks the files that the notify section names on this host.
func (n *Node) CheckNotifyFiles() error { return n.At("", notifyError(n.Notify.CheckHost())) }

var (
	// secretKey also matches typing mistakes, since those are what an error quotes.
	secretKey   = regexp.MustCompile(`(?i)^[\s"'-]*(web.?ho\w*|ping)\b|\bpass(word|wd)?["']?\s*[:=]`)
	ruleSecret  = regexp.MustCompile(`(?i)\b(?:ldap|radius)\w*(?:pas|pw|secr)\w*\s*=\s*(?:\\?"([^"\\]*)|([^\s"']+))`)
	sectionKey  = regexp.MustCompile(`^["']?\w`)
	notifyKey   = regexp.MustCompile(`(?i)^\W*notif`)
	notifyValue = regexp.MustCompile(`[^\s\pZ"'\[\]{},]*\w/[^\s"'\[\]{},]{4,}`)
	loginInURL  = regexp.MustCompile(`[^\s"'/:@]+:[^\s"'/]+@`)
	keyAndValue = regexp.MustCompile(`^(.*?\bpass\w*\W?\s*[:=]?|[\s"'-]*[\w-]+["']?\s*[:=]?)\s*(.*)`)
)

// hideSecrets replaces private keys, and the URLs and passwords of notifications and client rules, in the lines that errors quote.
func (src *source) hideSecrets() {
	inSection := false
	for i, line := range src.lines {
		if notifyKey.MatchString(line) || sectionKey.MatchString(line) {
			inSection = notifyKey.MatchString(line)
		}
		var found []string
		if inSection || secretKey.MatchString(line) {
			found = append(notifyValue.FindAllString(line, -1), loginInURL.FindAllString(line, -1)...)
		}
		if m := keyAndValue.FindStringSubmatch(withoutComment(line)); m != nil && (secretKey.MatchString(line) || inSection && strings.Contains(m[1], "pas")) {
			found = append(found, strings.Trim(m[2], "\"' \t\r"))
			for _, part := range strings.FieldsFunc(m[2], func(r rune) bool { return strings.ContainsRune("|>,[]{}", r) }) { // as YAML's errors quote them
				if part = strings.TrimSpace(part); part != "" && !strings.Contains(part, ":") {
					src.secrets = append(src.secrets, strconv.Quote(part))
					if part[0] == '*' && len(part) > 3 {
						found = append(found, part)
					}
				}
			}
		}
		found = append(found, bucket.PrivateAgeKey.FindAllString(line, -1)...)
		for _, m := range ruleSecret.FindAllStringSubmatch(line, -1) {
			found = append(found, m[1]+m[2])
		}
		for _, secret := range found {
			if len(secret) >= 4 && secret[0] != '/' {
				src.secrets = append(src.secrets, secret, strings.TrimSuffix(secret, ":")) // it may have been taken for a key
			}
			if name, isAlias := strings.CutPrefix(secret, "*"); isAlias && len(name) >= 3 { // its error names the anchor
				src.secrets = append(src.secrets, "&"+name)
			}
		}
		slices.SortFunc(src.secrets, func(a, b string) int { return len(b) - len(a) })
		if len(found) > 0 {
			src.lines[i] = src.withoutSecrets(line)
		}
	}
}

// withoutSecrets leaves a pasted character in sight, because it may be the cause of the error.
func (src *source) withoutSecrets(text string) string {
	for _, secret := range src.secrets {
		shown := "(hidden)"
		if column, _ := pastedCharacter(secret); column > 0 {
			shown = string([]rune(secret)[column-1]) + shown
		}
		text = strings.ReplaceAll(text, secret, shown)
	}
	return text
}
