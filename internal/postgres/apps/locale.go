package apps

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
)

// DefaultLocale sorts by Unicode's default order, which suits most languages.
const DefaultLocale = "en-US"

// ErrNoLocale is wrapped by the error for a locale of the C library that a member lacks.
const ErrNoLocale = Refusal("a member lacks the locale")

// locale is how a database sorts. It has one of the two names.
type locale struct{ icu, libc string }

var (
	// localeName takes de, de-DE, de_DE.UTF-8 and de-DE-u-co-phonebk.
	localeName = regexp.MustCompile(`^([a-z]{2,3}(?:[-_][A-Za-z0-9]{1,8})*)(?i:\.utf-?8)?$`)
	codePoint  = regexp.MustCompile(`^(C|POSIX|C\.(?i:utf-?8))$`)
	libcName   = regexp.MustCompile(`^[a-z]{2,3}_[A-Z]{2}$`)
)

// languageTag returns the name as ICU has it, "C" for the order of code points, or "" if it is invalid.
func languageTag(name string) string {
	if codePoint.MatchString(name) {
		return "C"
	}
	if m := localeName.FindStringSubmatch(name); m != nil {
		return strings.ReplaceAll(m[1], "_", "-")
	}
	return ""
}

func sameLocale(a, b string) bool { return strings.EqualFold(languageTag(a), languageTag(b)) }

func badLocale(name string) error {
	return refuse("%q is not a locale: give a language and a country, such as de-DE, or C to sort by code point", name)
}

// LibcLocale returns the C library's name of a locale, or "" if it has none or needs no files.
// PostgreSQL 13 and 14 need it on every host.
func LibcLocale(name string) string {
	if name = strings.ReplaceAll(languageTag(name), "-", "_"); libcName.MatchString(name) {
		return name + ".UTF-8"
	}
	return ""
}

// findLocale prefers ICU, which has every language on every host.
func (s Server) findLocale(ctx context.Context, c Catalog, name string) (locale, error) {
	tag, libc := languageTag(name), LibcLocale(name)
	switch {
	case tag == "":
		return locale{}, badLocale(name)
	case tag == "C":
		return locale{libc: "C"}, nil
	case c.server.ICU: // it would accept any name
		language, _, _ := strings.Cut(tag, "-")
		known, err := column(ctx, s, maintenanceDatabase, "SELECT collname FROM pg_collation WHERE collname = "+literal(language+"-x-icu"))
		if err == nil && len(known) == 0 {
			err = refuse("ICU does not know the language of the locale %q: give one such as de-DE", name)
		}
		return locale{icu: tag}, err
	case libc == "":
		return locale{}, refuse("this server's databases cannot use ICU, so the locale %q needs the form de-DE", name)
	}
	lacking := s.TryLocale(ctx, libc)
	if lacking == nil && s.CheckLocale != nil {
		lacking = s.CheckLocale(ctx, libc)
	}
	if lacking != nil {
		return locale{}, fmt.Errorf("%w %s (%w): install locales-all on every member, or choose the locale C", ErrNoLocale, libc, lacking)
	}
	return locale{libc: libc}, nil
}

// TryLocale asks this server's C library, as CREATE DATABASE does. It works on a standby too.
func (s Server) TryLocale(ctx context.Context, name string) error {
	_, err := s.SQL(ctx, maintenanceDatabase, "SET lc_time = "+literal(name))
	return err
}

// options is part of CREATE DATABASE. It keeps the template's LC_CTYPE, unless the C library sorts a language.
func (l locale) options(major int) string {
	provider := ""
	if major >= 15 {
		provider = "LOCALE_PROVIDER libc "
	}
	switch {
	case l.icu != "":
		return "LOCALE_PROVIDER icu ICU_LOCALE " + literal(l.icu)
	case l.libc == "C":
		return provider + "LC_COLLATE 'C'"
	}
	return provider + "LOCALE " + literal(l.libc)
}

// untouchedTemplateSQL finds a template1 that sorts by code point and has initdb's comment. In it,
// it also checks that nothing depends on that order.
const untouchedTemplateSQL = `SELECT datname FROM pg_database d, to_jsonb(d) j
	WHERE datname = 'template1' AND datallowconn AND datcollate = 'C' AND coalesce(j->>'datlocprovider', 'c') = 'c' AND encoding = pg_char_to_encoding('UTF8')
	AND shobj_description(d.oid, 'pg_database') = 'default template for new databases'
	AND (current_database() <> 'template1' OR NOT EXISTS (SELECT FROM pg_index WHERE 100 = ANY (indcollation)) AND NOT EXISTS (SELECT FROM pg_partitioned_table))`

// prepareTemplate gives template1 the default locale once, for the databases that applications create.
// It updates the catalog as pg_upgrade does, because a replacement would need a time without template1.
// It records no collation version, so each copy gets the current one.
func (s Server) prepareTemplate(ctx context.Context, c Catalog) error {
	for _, database := range []string{maintenanceDatabase, "template1"} {
		if found, err := column(ctx, s, database, untouchedTemplateSQL); err != nil || len(found) == 0 {
			return err
		}
	}
	l, err := s.findLocale(ctx, c, DefaultLocale)
	if errors.Is(err, ErrNoLocale) { // the caller has asked for another
		return nil
	} else if err != nil {
		return err
	}
	columns := "datcollate = " + literal(l.libc) + ", datctype = " + literal(l.libc)
	if l.icu != "" && c.server.Major >= 17 {
		columns = "datlocprovider = 'i', datlocale = " + literal(l.icu)
	} else if l.icu != "" {
		columns = "datlocprovider = 'i', daticulocale = " + literal(l.icu)
	}
	err = s.transact(ctx, maintenanceDatabase, "UPDATE pg_database SET "+columns+" WHERE datname = 'template1'",
		"REVOKE CONNECT ON DATABASE template1 FROM PUBLIC", // a session there would block other applications' CREATE DATABASE
		"COMMENT ON DATABASE template1 IS 'default template for new databases; holdfast has set its locale'")
	if err != nil {
		return fmt.Errorf("set the locale of template1: %w", err)
	}
	return nil
}
