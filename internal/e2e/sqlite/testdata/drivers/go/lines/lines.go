// Package lines is the program `PROGRAM DB` for any driver of database/sql.
package lines

import (
	"bufio"
	"database/sql"
	"fmt"
	"log"
	"os"
)

// Run runs each line of the input as SQL on one connection, and prints "ok" or the error.
func Run(driver string) {
	db, err := sql.Open(driver, os.Args[1])
	if err != nil {
		log.Fatalf("open the database: %v", err)
	}
	db.SetMaxOpenConns(1)
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		if _, err := db.Exec(input.Text()); err != nil {
			fmt.Println(err)
			continue
		}
		fmt.Println("ok")
	}
}
