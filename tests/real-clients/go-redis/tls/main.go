// go-redis over TLS. The script tests/real-clients/tls/run describes the rounds.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"
	"path/filepath"

	"github.com/redis/go-redis/v9"
)

const keys = 200

func credentials(dir string) *tls.Config {
	pair, err := tls.LoadX509KeyPair(filepath.Join(dir, "client.crt"), filepath.Join(dir, "client.key"))
	if err != nil {
		log.Fatal(err)
	}
	ca, err := os.ReadFile(filepath.Join(dir, "ca.crt"))
	if err != nil {
		log.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	return &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: roots, MinVersion: tls.VersionTLS12}
}

func main() {
	ctx := context.Background()
	client := redis.NewClusterClient(&redis.ClusterOptions{
		Addrs:     []string{os.Args[1]},
		TLSConfig: credentials(os.Args[2]),
		Username:  os.Args[3],
		Password:  os.Args[4],
	})
	lines := bufio.NewScanner(os.Stdin)
	for round := 1; lines.Scan(); round++ {
		for at := range keys {
			key := fmt.Sprintf("tls:go-redis:%d", at)
			if found, err := client.Get(ctx, key).Int(); round > 1 && found != round-1 {
				log.Fatalf("%s is %d: %v", key, found, err)
			}
			if err := client.Set(ctx, key, round, 0).Err(); err != nil {
				log.Fatal(err)
			}
		}
		fmt.Println("round", round)
	}
}
