package monitor

import "github.com/holdfast-db/holdfast/internal/cluster"

// SelfPromotedTimeline returns the timeline that the note has as begun by someone else.
func (pw *PromotionWatch) SelfPromotedTimeline() cluster.Timeline { return pw.note.SelfPromoted }
