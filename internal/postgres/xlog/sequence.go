package xlog

const rmSequence = 15

// SequenceLog summarizes the values that the WAL has for one file of a sequence. PostgreSQL logs a
// value before it gives that out, and up to 32 ahead. A restart gives the sequence a new file.
type SequenceLog struct {
	Database uint32 `json:"d"`
	File     uint32 `json:"f"`
	Low      int64  `json:"low"`
	High     int64  `json:"high"`
	Last     int64  `json:"last"`
}

// Forgotten returns the furthest value, unless the sequence still knows it. hasFile says that this
// is still its file.
func (l SequenceLog) Forgotten(descending, hasFile bool) (value int64, isForgotten bool) {
	value = l.High
	if descending {
		value = l.Low
	}
	return value, !hasFile || value != l.Last
}

// SequenceFile identifies a SequenceLog.
type SequenceFile struct{ Database, File uint32 }

// SequenceLogs has the files for which a record was added.
type SequenceLogs map[SequenceFile]SequenceLog

// Add ignores other records than those of sequences. Their main data is the file, and then the row.
func (all SequenceLogs) Add(r Record) {
	var c Contents
	if r.Manager() != rmSequence || c.Read(r) != nil {
		return
	}
	row := c.main
	rel := row.relation()
	if len(row) < tupleHeader {
		return
	}
	row.skip(uint32(row[tupleHeader-1]))
	if len(row) < 8 {
		return
	}
	value, file := int64(order.Uint64(row)), SequenceFile{rel.Database, rel.Number}
	l, isKnown := all[file]
	if !isKnown {
		l = SequenceLog{Database: file.Database, File: file.File, Low: value, High: value}
	}
	l.Low, l.High, l.Last = min(l.Low, value), max(l.High, value), value
	all[file] = l
}

// IndexSequenceLogs returns the logs by their files.
func IndexSequenceLogs(logs []SequenceLog) SequenceLogs {
	all := SequenceLogs{}
	for _, l := range logs {
		all[SequenceFile{l.Database, l.File}] = l
	}
	return all
}
