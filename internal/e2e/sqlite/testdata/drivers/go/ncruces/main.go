package main

import (
	_ "github.com/ncruces/go-sqlite3/driver"

	"drivers/lines"
)

func main() { lines.Run("sqlite3") }
