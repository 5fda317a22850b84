package main

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"
)

func main() {
	number := func(i int) int { n, _ := strconv.Atoi(os.Args[i]); return n }
	for n := range number(3) {
		go client(os.Args[1], number(2)+n*1_000_000, n%2 == 1, time.Duration(number(4))*time.Millisecond)
	}
	select {}
}

func client(dsn string, row int, reconnect bool, pause time.Duration) {
	ctx := context.Background()
	for conn := (*pgx.Conn)(nil); ; time.Sleep(pause) {
		row++
		var err error
		if conn == nil {
			conn, err = pgx.Connect(ctx, dsn)
		}
		if err == nil {
			err = pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
				_, err := tx.Exec(ctx, "INSERT INTO public.written VALUES ($1)", row)
				return err
			})
		}
		if err != nil {
			fmt.Printf("error %d %q\n", row, err)
		} else {
			fmt.Println("ack", row)
		}
		if conn != nil && (reconnect || err != nil) {
			conn.Close(ctx)
			conn = nil
		}
	}
}
