package main

import (
	_ "github.com/mattn/go-sqlite3"

	"drivers/lines"
)

func main() { lines.Run("sqlite3") }
