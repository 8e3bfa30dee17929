# A Python function with Dayfly's layer. See docs/guides/lambda-layer.md.
#
#   cargo xtask package lambda-layer
#   sam deploy --guided --template-file hosts/lambda/templates/layer/template.yaml

AWSTemplateFormatVersion: "2010-09-09"
Transform: AWS::Serverless-2016-10-31
Description: A Python function with a Dayfly replica in each execution environment

Parameters:
  BrokerSecret:
    Type: String
    Default: dayfly-broker
    Description: The name or ARN of the Secrets Manager secret that contains the broker URL.
  BrokerSecretVersion:
    Type: String
    Default: ""
    Description: The version id of that secret. Set it to deploy a changed secret.
  Architecture:
    Type: String
    Default: x86_64
    AllowedValues: [x86_64, arm64]
    Description: >-
      CPU architecture. For arm64, build with `cargo xtask package lambda-layer --arm64` and point
      ContentUri at that zip.
  Cluster:
    Type: String
    Default: main
    AllowedPattern: "[a-z0-9._-]{1,64}"
    Description: The name of the cluster that the replicas join.
  DataBucket:
    Type: String
    Default: ""
    AllowedPattern: "([a-z0-9.-]{3,63})?"
    Description: >-
      An existing S3 bucket in this region, in which replicas save the database under
      dayfly/CLUSTER/. Required with Amazon MQ. If empty, the broker log holds the database.
  BrokerLog:
    Type: String
    Default: auto
    AllowedValues: [auto, "true", "false"]
    Description: >-
      Whether the broker keeps a log from which new replicas load the database; auto enables it
      unless the broker has no streams. Use the same value in the whole cluster.
  Concurrency:
    Type: Number
    Default: 0
    MinValue: 0
    Description: >-
      Reserved concurrency, which caps the number of replicas and broker connections. 0 means no
      limit, and is required unless the account's concurrency quota leaves 100 unreserved.

Conditions:
  HasSecretVersion: !Not [!Equals [!Ref BrokerSecretVersion, ""]]
  HasBucket: !Not [!Equals [!Ref DataBucket, ""]]
  HasLogChoice: !Not [!Equals [!Ref BrokerLog, auto]]
  IsBounded: !Not [!Equals [!Ref Concurrency, 0]]

Resources:
  Layer:
    Type: AWS::Serverless::LayerVersion
    Properties:
      LayerName: !Sub "${AWS::StackName}-dayfly"
      ContentUri: ../../../../target/lambda/dayfly-layer-x86_64.zip
      CompatibleArchitectures: [!Ref Architecture]

  Function:
    Type: AWS::Serverless::Function
    Properties:
      CodeUri: function
      Handler: app.handler
      Runtime: python3.13
      Architectures: [!Ref Architecture]
      Layers: [!Ref Layer]
      # The handler and the replica share this memory.
      MemorySize: 512
      # The first invocation of an environment also loads the database.
      Timeout: 30
      ReservedConcurrentExecutions: !If [IsBounded, !Ref Concurrency, !Ref AWS::NoValue]
      Policies:
        - !If
          - HasBucket
          - Version: "2012-10-17"
            Statement:
              # Without ListBucket on the whole bucket, S3 reports a missing object as access denied.
              - Effect: Allow
                Action: s3:ListBucket
                Resource: !Sub "arn:${AWS::Partition}:s3:::${DataBucket}"
              - Effect: Allow
                Action: [s3:GetObject, s3:PutObject, s3:DeleteObject]
                Resource: !Sub "arn:${AWS::Partition}:s3:::${DataBucket}/dayfly/${Cluster}/*"
          - !Ref AWS::NoValue
      Environment:
        Variables:
          DAYFLY_BROKER: !If
            - HasSecretVersion
            - !Sub "{{resolve:secretsmanager:${BrokerSecret}:SecretString:::${BrokerSecretVersion}}}"
            - !Sub "{{resolve:secretsmanager:${BrokerSecret}:SecretString}}"
          DAYFLY_BROKER_LOG: !If [HasLogChoice, !Ref BrokerLog, ""]
          DAYFLY_DATA: !If [HasBucket, !Sub "s3://${DataBucket}/dayfly", ""]
          DAYFLY_CLUSTER: !Ref Cluster

Outputs:
  FunctionName:
    Description: The function to invoke.
    Value: !Ref Function
  LayerArn:
    Description: The layer version, which other functions can use too.
    Value: !Ref Layer
