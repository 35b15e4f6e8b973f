// Writes with go-redis' failover client at its default settings. ../../sentinel/writers.py describes the arguments and the record.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

func main() {
	if len(os.Args) != 5 {
		log.Fatal("usage: sentinel HOST:PORT,... NAME PAUSE_MS RECORD")
	}
	pause, err := time.ParseDuration(os.Args[3] + "ms")
	if err != nil {
		log.Fatal(err)
	}
	record, err := os.Create(os.Args[4])
	if err != nil {
		log.Fatal(err)
	}
	client := redis.NewFailoverClient(&redis.FailoverOptions{MasterName: "mymaster", SentinelAddrs: strings.Split(os.Args[1], ",")})
	go func() {
		io.Copy(io.Discard, os.Stdin)
		os.Exit(0)
	}()
	fmt.Printf("ready %s\n", redis.Version())
	for number := 1; ; number++ {
		time.Sleep(pause)
		key, started, status, reply := os.Args[2]+":"+strconv.Itoa(number), time.Now().UnixMicro(), "ok", ""
		if err := client.Set(context.Background(), key, number, 0).Err(); err != nil {
			status, reply = "error", strings.Join(strings.Fields(err.Error()), " ")
		}
		_, err := fmt.Fprintf(record, "set\t%s\t%d\t%d\t%d\t%d\t%s\t%s\n", key, number, started, started, time.Now().UnixMicro(), status, reply)
		if err != nil {
			log.Fatal(err)
		}
	}
}
