package main

import (
	_ "modernc.org/sqlite"

	"drivers/lines"
)

func main() { lines.Run("sqlite") }
