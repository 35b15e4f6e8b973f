// Cursors of FT.AGGREGATE, read to their end through the nodes that ClusterClient chooses.
package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/redis/go-redis/v9"
)

const (
	index       = "go-redis-rows"
	rowCount    = 100
	rowsPerRead = 7
	cursorCount = 24
)

// route records where the client sends the commands of a cursor.
type route struct {
	holder         string
	readsElsewhere int
}

// routeHook reports the commands for the node at address to a route.
type routeHook struct {
	address string
	route   *route
}

func (routeHook) DialHook(next redis.DialHook) redis.DialHook { return next }

func (routeHook) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return next
}

func (hook routeHook) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, command redis.Cmder) error {
		if command.Name() == "ft.aggregate" {
			hook.route.holder = hook.address
		} else if command.Name() == "ft.cursor" && hook.address != hook.route.holder {
			hook.route.readsElsewhere++
		}
		return next(ctx, command)
	}
}

// readCursor returns the numbers in all rows of a new cursor. It uses Do, because FTAggregateWithArgs returns no cursor id.
func readCursor(ctx context.Context, client *redis.ClusterClient) ([]string, error) {
	var numbers []string
	command := []any{"FT.AGGREGATE", index, "*", "SORTBY", 2, "@number", "ASC", "MAX", rowCount, "WITHCURSOR", "COUNT", rowsPerRead}
	for range rowCount {
		reply, err := client.Do(ctx, command...).Slice()
		if err != nil {
			return nil, fmt.Errorf("%v: %w", command, err)
		}
		for _, row := range reply[0].(map[any]any)["results"].([]any) {
			fields := row.(map[any]any)["extra_attributes"].(map[any]any)
			numbers = append(numbers, fields["number"].(string))
		}
		id := reply[1].(int64)
		if id == 0 {
			return numbers, nil
		}
		// The client chooses a node by the id, which it accepts only as a string.
		command = []any{"FT.CURSOR", "READ", index, strconv.FormatInt(id, 10)}
	}
	return nil, fmt.Errorf("a cursor has not ended after %d reads", rowCount)
}

func cursors(ctx context.Context, seeds []string) error {
	client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: seeds})
	defer client.Close()
	var taken route
	client.OnNewNode(func(node *redis.Client) { node.AddHook(routeHook{node.Options().Addr, &taken}) })

	options := &redis.FTCreateOptions{OnHash: true, Prefix: []any{index + ":"}}
	field := &redis.FieldSchema{FieldName: "number", FieldType: redis.SearchFieldTypeNumeric}
	if err := client.FTCreate(ctx, index, options, field).Err(); err != nil {
		return fmt.Errorf("FT.CREATE: %w", err)
	}
	var want []string
	for number := range rowCount {
		want = append(want, strconv.Itoa(number))
		if err := client.HSet(ctx, fmt.Sprintf("%s:%d", index, number), "number", number).Err(); err != nil {
			return err
		}
	}
	for range cursorCount {
		got, err := readCursor(ctx, client)
		if err != nil {
			return err
		}
		if !slices.Equal(got, want) {
			return fmt.Errorf("cursor: got %v", got)
		}
	}
	if taken.readsElsewhere == 0 {
		return errors.New("every cursor was read on the node that holds it")
	}
	return client.FTDropIndexWithArgs(ctx, index, &redis.FTDropIndexOptions{DeleteDocs: true}).Err()
}
