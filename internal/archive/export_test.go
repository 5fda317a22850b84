package archive

// SetPageSize lets tests fold the WAL of a small archive.
func (a *Archive) SetPageSize(keys int) { a.page = keys }
