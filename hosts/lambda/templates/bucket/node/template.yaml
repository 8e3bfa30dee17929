# A Node function with the package dayfly-embedded, and the bucket that its replicas share.
#
#   cargo xtask package embedded
#   npm install --no-save --prefix hosts/lambda/templates/bucket/node/function \
#     ./target/package/dayfly-embedded-0.4.0.tgz
#   sam deploy --guided --template-file hosts/lambda/templates/bucket/node/template.yaml

AWSTemplateFormatVersion: "2010-09-09"
Transform: AWS::Serverless-2016-10-31
Description: A Node function whose Dayfly replicas share only a bucket

Parameters:
  Architecture:
    Type: String
    Default: x86_64
    AllowedValues: [x86_64, arm64]
    Description: CPU architecture. The package is the same for both.
  Cluster:
    Type: String
    Default: main
    AllowedPattern: "[a-z0-9._-]{1,64}"
    Description: The name of the cluster that the replicas join.

Resources:
  # Leave versioning off: every commit replaces an object, and each old version would be billed.
  Bucket:
    Type: AWS::S3::Bucket
    # The bucket holds the only durable copy of the database.
    DeletionPolicy: Retain
    UpdateReplacePolicy: Retain
    Properties:
      PublicAccessBlockConfiguration:
        BlockPublicAcls: true
        BlockPublicPolicy: true
        IgnorePublicAcls: true
        RestrictPublicBuckets: true

  Function:
    Type: AWS::Serverless::Function
    Properties:
      CodeUri: function
      Handler: app.handler
      Runtime: nodejs26.x
      Architectures: [!Ref Architecture]
      # The handler and the replica share this memory.
      MemorySize: 512
      # The first invocation of an environment also loads the database.
      Timeout: 30
      Policies:
        - Version: "2012-10-17"
          Statement:
            # Without ListBucket, S3 reports a missing object as access denied.
            - Effect: Allow
              Action: s3:ListBucket
              Resource: !GetAtt Bucket.Arn
            - Effect: Allow
              Action: [s3:GetObject, s3:PutObject]
              Resource: !Sub "${Bucket.Arn}/dayfly/${Cluster}/*"
            - Effect: Allow
              Action: s3:DeleteObject
              Resource:
                - !Sub "${Bucket.Arn}/dayfly/${Cluster}/segment-*"
                - !Sub "${Bucket.Arn}/dayfly/${Cluster}/snapshot-*"
      Environment:
        Variables:
          DAYFLY_BROKER: !Sub "s3://${Bucket}/dayfly"
          DAYFLY_CLUSTER: !Ref Cluster

Outputs:
  Broker:
    Description: The value of DAYFLY_BROKER for other replicas of the cluster.
    Value: !Sub "s3://${Bucket}/dayfly"
  FunctionName:
    Description: The function to invoke.
    Value: !Ref Function
