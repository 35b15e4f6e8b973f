// Rounds of writes and of reads from replicas with go-redis; see ../clients.rs. The arguments are host names.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/redis/go-redis/v9"
)

const keys = 30

func round(ctx context.Context, cluster *redis.ClusterClient) string {
	for number := range keys {
		if err := cluster.Set(ctx, fmt.Sprint("go-redis:", number), "written", 0).Err(); err != nil {
			return fmt.Sprint("error ", err)
		}
		value, err := cluster.Get(ctx, fmt.Sprint("key:", number)).Result()
		if err != nil && !errors.Is(err, redis.Nil) {
			return fmt.Sprint("error ", err)
		}
		if value != fmt.Sprint("value:", number) {
			return fmt.Sprintf("wrong key:%d is %q", number, value)
		}
	}
	return "ok"
}

func main() {
	var seeds []string
	for _, host := range os.Args[1:] {
		seeds = append(seeds, host+":7000")
	}
	cluster := redis.NewClusterClient(&redis.ClusterOptions{
		Addrs:         seeds,
		Password:      os.Getenv("REDISCLI_AUTH"),
		ReadOnly:      true,
		DialTimeout:   time.Second,
		DialerRetries: 1,
		ReadTimeout:   time.Second,
		// A timeout does not make go-redis reload the slots: only this interval does.
		ClusterStateReloadInterval: 2 * time.Second,
	})
	for {
		fmt.Println(round(context.Background(), cluster))
		time.Sleep(200 * time.Millisecond)
	}
}
