package setaside

import (
	"context"

	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/process"
)

const FileName = fileName

// Executor returns the function that executes single steps of y.
func Executor(o process.Options, y *Yield) func(context.Context, change.Step) error {
	return mover{o, y}.do
}
