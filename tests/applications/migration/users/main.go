// A small web service on go-redis' cluster client: users REDIS-ADDRESS HTTP-ADDRESS.
//
// POST /load stores 100 hashes user:N, GET /users lists them all, and GET /users/N shows one.
package main

import (
	"encoding/json"
	"fmt"
	"log"
	"net/http"
	"os"

	"github.com/redis/go-redis/v9"
)

const count = 100

type service struct {
	client *redis.ClusterClient
}

func reply(w http.ResponseWriter, value any, err error) {
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadGateway)
	} else if err := json.NewEncoder(w).Encode(value); err != nil {
		log.Print(err)
	}
}

func (s service) load(w http.ResponseWriter, r *http.Request) {
	_, err := s.client.Pipelined(r.Context(), func(pipe redis.Pipeliner) error {
		for n := 1; n <= count; n++ {
			pipe.HSet(r.Context(), fmt.Sprint("user:", n), "name", fmt.Sprint("User ", n), "age", 20+n%50)
		}
		return nil
	})
	reply(w, map[string]int{"loaded": count}, err)
}

func (s service) list(w http.ResponseWriter, r *http.Request) {
	users := []map[string]string{}
	for n := 1; n <= count; n++ {
		user, err := s.client.HGetAll(r.Context(), fmt.Sprint("user:", n)).Result()
		if err != nil {
			reply(w, nil, err)
			return
		}
		users = append(users, user)
	}
	reply(w, users, nil)
}

func (s service) show(w http.ResponseWriter, r *http.Request) {
	user, err := s.client.HGetAll(r.Context(), "user:"+r.PathValue("id")).Result()
	if err == nil && len(user) == 0 {
		http.NotFound(w, r)
		return
	}
	reply(w, user, err)
}

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: users REDIS-ADDRESS HTTP-ADDRESS")
	}
	s := service{redis.NewClusterClient(&redis.ClusterOptions{Addrs: os.Args[1:2]})}
	http.HandleFunc("POST /load", s.load)
	http.HandleFunc("GET /users", s.list)
	http.HandleFunc("GET /users/{id}", s.show)
	log.Fatal(http.ListenAndServe(os.Args[2], nil))
}
