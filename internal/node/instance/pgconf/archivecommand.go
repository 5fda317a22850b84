package pgconf

import (
	"regexp"
	"strings"
)

// HasArchiver reports whether the user's settings archive WAL. A command or a library turns
// archive_mode on, unless it is set to off.
func HasArchiver(settings map[string]string) bool {
	mode := CanonicalBool(settings["archive_mode"])
	return mode == "on" || mode != "off" && (settings["archive_command"] != "" || settings["archive_library"] != "")
}

// HasArchiveCommand reports whether the user has configured an archiver.
func (cf *Config) HasArchiveCommand() bool { return HasArchiver(cf.UserConfig().Settings) }

// archiverText returns the lines of holdfast.conf that override archive_mode = off.
func archiverText(settings map[string]string) (text string) {
	if HasArchiver(settings) {
		text = "archive_mode = 'on'\n"
	}
	if command := settings["archive_command"]; command != "" {
		text += "archive_command = " + QuoteValue(wrapArchiveCommand(command)) + "\n"
	}
	return text
}

// refusesDuplicates matches the start of the example in PostgreSQL's manual.
var refusesDuplicates = regexp.MustCompile(`^\s*(?:test|\[) +! +-[fe] +("[^"]*"|'[^']*'|[^\s"'\\]+) +(?:\] *)?&&`)

// wrapArchiveCommand closes the server's lock, which an asynchronous archiver would keep. It
// also makes the manual's example accept a file that the previous primary already archived.
func wrapArchiveCommand(command string) string {
	if m := refusesDuplicates.FindStringSubmatch(command); m != nil {
		command = strings.ReplaceAll("if test -s DEST; then case %f in *.history) exit 0;; esac; gzip -cdf <DEST | cmp - %p; exit; fi; ", "DEST", m[1]) + command
	}
	return "exec 3>&-; " + command
}
