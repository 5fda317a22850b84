package bucket

import (
	"context"
	"path/filepath"

	"github.com/aws/aws-sdk-go-v2/aws"
)

// Resolved returns o with the endpoint, region and addressing style that Open
// would use, and with absolute file names, for passing to another program.
func (o Options) Resolved(ctx context.Context) (Options, error) {
	u, err := o.parse()
	if err != nil || u.Scheme == "file" {
		return o, err
	}
	for _, file := range []*string{&o.CAFile, &o.CredentialsFile} {
		if *file != "" {
			if *file, err = filepath.Abs(*file); err != nil {
				return o, err
			}
		}
	}
	b, err := openS3(ctx, u.Host, o)
	if err != nil {
		return o, err
	}
	c := b.client.Options()
	o.Endpoint, o.Region, o.PathStyle = aws.ToString(c.BaseEndpoint), c.Region, aws.Bool(c.UsePathStyle)
	return o, nil
}
