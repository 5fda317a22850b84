package instance

// databases reads and changes users' databases and roles on this server.
type databases struct {
	*env
	sessions *sessions
}

// newDatabases does no I/O.
func newDatabases(en *env, ss *sessions) *databases {
	return &databases{env: en, sessions: ss}
}
