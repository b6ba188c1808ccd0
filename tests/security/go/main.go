// logins ADDRESS TOPIC MECHANISM USER SECRET produces one record with franz-go. SECRET is a password, a token or a key tab.
package main

import (
	"context"
	"log"
	"os"
	"time"

	"github.com/jcmturner/gokrb5/v8/client"
	"github.com/jcmturner/gokrb5/v8/config"
	"github.com/jcmturner/gokrb5/v8/keytab"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/kerberos"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func mechanism(name, user, secret string) sasl.Mechanism {
	switch name {
	case "PLAIN":
		return plain.Auth{User: user, Pass: secret}.AsMechanism()
	case "SCRAM-SHA-256":
		return scram.Auth{User: user, Pass: secret}.AsSha256Mechanism()
	case "SCRAM-SHA-512":
		return scram.Auth{User: user, Pass: secret}.AsSha512Mechanism()
	case "OAUTHBEARER":
		return oauth.Auth{Token: secret}.AsMechanism()
	}
	settings := must(config.Load(os.Getenv("KRB5_CONFIG")))
	login := client.NewWithKeytab(user, settings.LibDefaults.DefaultRealm, must(keytab.Load(secret)), settings, client.DisablePAFXFAST(true))
	return kerberos.Auth{Client: login, Service: "kafka", PersistAfterAuth: true}.AsMechanism()
}

func main() {
	producer := must(kgo.NewClient(kgo.SeedBrokers(os.Args[1]), kgo.SASL(mechanism(os.Args[3], os.Args[4], os.Args[5]))))
	defer producer.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	must(0, producer.Ping(ctx))
	must(producer.ProduceSync(ctx, &kgo.Record{Topic: os.Args[2], Value: []byte(os.Args[3])}).First())
}
