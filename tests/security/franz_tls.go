// franz-go sends a record of 100 kB over TLS and reads it back. Prints "ok" or the error.
// Arguments: address, topic, authority, and optionally a PEM file with a key and its certificate.
package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func roundTrip(address, topic, authority string, identities []string) error {
	trusted, err := os.ReadFile(authority)
	if err != nil {
		return err
	}
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(trusted)
	for _, path := range identities {
		identity, err := tls.LoadX509KeyPair(path, path)
		if err != nil {
			return err
		}
		config.Certificates = append(config.Certificates, identity)
	}
	client, err := kgo.NewClient(kgo.SeedBrokers(address), kgo.DialTLSConfig(config),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.FetchMaxWait(50*time.Millisecond))
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	if err := client.Ping(ctx); err != nil {
		return err
	}
	record := &kgo.Record{Topic: topic, Value: make([]byte, 100_000)}
	rand.Read(record.Value)
	if err := client.ProduceSync(ctx, record).FirstErr(); err != nil {
		return err
	}
	client.AddConsumePartitions(map[string]map[int32]kgo.Offset{topic: {0: kgo.NewOffset().At(record.Offset)}})
	fetches := client.PollRecords(ctx, 1)
	if err := fetches.Err(); err != nil {
		return err
	}
	if !bytes.Equal(fetches.Records()[0].Value, record.Value) {
		return errors.New("the record differs")
	}
	return nil
}

func main() {
	if err := roundTrip(os.Args[1], os.Args[2], os.Args[3], os.Args[4:]); err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println("ok")
}
