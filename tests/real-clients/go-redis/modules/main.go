// go-redis' JSON and filter commands through ClusterClient. ../../rolling/module_loads.py describes the program.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	keys  = 16
	pause = 200 * time.Millisecond
)

func runRound(ctx context.Context, client *redis.ClusterClient, number int) error {
	var numbers []any
	for earlier := range number + 1 {
		numbers = append(numbers, earlier)
	}
	wantText, err := json.Marshal(map[string]any{"rounds": numbers})
	if err != nil {
		return err
	}
	allPresent := slices.Repeat([]bool{true}, len(numbers))
	for index := range keys {
		key := func(kind string) string { return fmt.Sprintf("go-redis:%s:%d", kind, index) }
		document, bloom, cuckoo := key("document"), key("bloom"), key("cuckoo")
		if number == 0 {
			if err := client.JSONSet(ctx, document, "$", `{"rounds":[]}`).Err(); err != nil {
				return err
			}
		}
		writeErr := errors.Join(
			client.JSONArrAppend(ctx, document, "$.rounds", number).Err(),
			client.BFAdd(ctx, bloom, number).Err(),
			client.CFAdd(ctx, cuckoo, number).Err(),
		)
		// JSONGet keeps the error of a redirect, and returns it after the retry, whatever the server.
		text, textErr := client.Do(ctx, "JSON.GET", document).Text()
		inBloom, bloomErr := client.BFMExists(ctx, bloom, numbers...).Result()
		inCuckoo, cuckooErr := client.CFMExists(ctx, cuckoo, numbers...).Result()
		if err := errors.Join(writeErr, textErr, bloomErr, cuckooErr); err != nil {
			return fmt.Errorf("round %d: %s and its filters: %w", number, document, err)
		}
		if text != string(wantText) || !slices.Equal(inBloom, allPresent) || !slices.Equal(inCuckoo, allPresent) {
			return fmt.Errorf("round %d: %s and its filters have %s, %v and %v", number, document, text, inBloom, inCuckoo)
		}
	}
	return nil
}

func run(address, record string) error {
	ctx := context.Background()
	client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{address}})
	defer client.Close()
	if err := runRound(ctx, client, 0); err != nil {
		return err
	}
	fmt.Printf("ready %s\n", redis.Version())
	inputClosed := make(chan struct{})
	go func() {
		defer close(inputClosed)
		_, _ = io.Copy(io.Discard, os.Stdin)
	}()
	rounds := 1
	for isLast := false; !isLast; rounds++ {
		select {
		case <-inputClosed:
			isLast = true
		case <-time.After(pause):
		}
		if err := runRound(ctx, client, rounds); err != nil {
			return err
		}
	}
	return os.WriteFile(record, []byte(strconv.Itoa(rounds)), 0o644)
}

func main() {
	if err := run(os.Args[1], os.Args[2]); err != nil {
		fmt.Fprintf(os.Stderr, "go-redis %s: %v\n", redis.Version(), err)
		os.Exit(1)
	}
}
