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
  ClusterKeysSecret:
    Type: String
    Default: ""
    Description: >-
      Secret that contains the cluster keys, which seal (encrypt) frames between replicas. All
      replicas must have these keys. After a change, specify its version as
      NAME:SecretString:::VERSION-ID. If empty, nothing is sealed
  Confirm:
    Type: String
    Default: ""
    AllowedValues: ["", broker, local, stored]
    Description: >-
      When a write is acknowledged: once the broker confirms it (broker), once the replica applies
      it (local), or once it is also saved in DataBucket (stored). If empty, once it is in the
      broker log, or in DataBucket on a broker without streams
  Linger:
    Type: String
    Default: ""
    AllowedPattern: "(confirmed|quiet(:[0-9.]+)?|[0-9.]+)?"
    Description: >-
      How long a replica stays awake after a response, which is billed: confirmed, quiet,
      quiet:SECONDS or a number of seconds. If empty, the default of the setting linger applies
  TriggerHosts:
    Type: String
    Default: ""
    Description: >-
      Comma-separated hosts that triggers may call. Include lambda.REGION.amazonaws.com for triggers
      that invoke functions. If empty, triggers cannot make calls
  TriggerFunctions:
    Type: String
    Default: ""
    Description: >-
      ARNs of the functions that triggers may invoke, separated by commas without spaces
  StoreMiB:
    Type: Number
    Default: 64
    MinValue: 1
    MaxValue: 1024
    Description: >-
      Maximum size of the database, in MiB
  BrokerLogMiB:
    Type: String
    Default: ""
    Description: >-
      Size of the broker log in MiB, which is fixed once it exists. If empty, eight times the
      store's size, and at least 512
  InboxMiB:
    Type: String
    Default: ""
    Description: >-
      Size of each replica's inbox in MiB. If empty, 16
  Retention:
    Type: String
    Default: ""
    Description: >-
      Seconds for which a frozen replica stays a member. Use the same value in the whole cluster. If
      empty, 7200
  QueueType:
    Type: String
    Default: ""
    Description: >-
      Type of new RabbitMQ queues: classic or quorum. If empty, quorum only for a broker with
      several URLs
  MaxStalenessMs:
    Type: String
    Default: ""
    Description: >-
      Age in milliseconds up to which a read needs no broker. If empty, each invocation first reads
      its inbox
  LogLevel:
    Type: String
    Default: ""
    Description: >-
      How much is logged: off, error, warn, info, debug or trace. If empty, info
  MetricsNamespace:
    Type: String
    Default: ""
    Description: >-
      CloudWatch namespace for Dayfly's metrics, which are billed as custom metrics. If empty, none
      are written
  SubnetIds:
    Type: CommaDelimitedList
    Default: ""
    Description: >-
      Subnets in which the function runs, such as those of a private broker. To reach a bucket from
      there, it needs a gateway endpoint or a NAT gateway. If empty, it runs outside a VPC
  SecurityGroupIds:
    Type: CommaDelimitedList
    Default: ""
    Description: >-
      Security groups of the function. Required with subnets
  AlarmTopic:
    Type: String
    Default: ""
    Description: >-
      ARN of an SNS topic that the alarms notify. If empty, they only show in CloudWatch
  Concurrency:
    Type: Number
    Default: 0
    MinValue: 0
    Description: >-
      Reserved concurrency, which caps the number of replicas and broker connections. 0 means no
      limit, and is required unless the account's concurrency quota leaves 100 unreserved.

Rules:
  StoredNeedsBucket:
    RuleCondition: !Equals [!Ref Confirm, stored]
    Assertions:
      - Assert: !Not [!Equals [!Ref DataBucket, ""]]
        AssertDescription: Confirm can be "stored" only with a DataBucket

Conditions:
  HasSecretVersion: !Not [!Equals [!Ref BrokerSecretVersion, ""]]
  HasBucket: !Not [!Equals [!Ref DataBucket, ""]]
  HasLogChoice: !Not [!Equals [!Ref BrokerLog, auto]]
  HasClusterKeys: !Not [!Equals [!Ref ClusterKeysSecret, ""]]
  HasTriggerFunctions: !Not [!Equals [!Ref TriggerFunctions, ""]]
  HasSubnets: !Not [!Equals [!Join ["", !Ref SubnetIds], ""]]
  HasAlarmTopic: !Not [!Equals [!Ref AlarmTopic, ""]]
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
        - !If
          - HasTriggerFunctions
          - Version: "2012-10-17"
            Statement:
              - Effect: Allow
                Action: lambda:InvokeFunction
                Resource: !Split [",", !Ref TriggerFunctions]
          - !Ref AWS::NoValue
      VpcConfig: !If
        - HasSubnets
        - SubnetIds: !Ref SubnetIds
          SecurityGroupIds: !Ref SecurityGroupIds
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
          DAYFLY_CLUSTER_KEYS: !If [HasClusterKeys, !Sub "{{resolve:secretsmanager:${ClusterKeysSecret}}}", ""]
          DAYFLY_CONFIRM: !Ref Confirm
          DAYFLY_LINGER: !Ref Linger
          DAYFLY_STORE_MIB: !Ref StoreMiB
          DAYFLY_TRIGGER_HOSTS: !Ref TriggerHosts
          DAYFLY_BROKER_LOG_MIB: !Ref BrokerLogMiB
          DAYFLY_INBOX_MIB: !Ref InboxMiB
          DAYFLY_RETENTION: !Ref Retention
          DAYFLY_QUEUE_TYPE: !Ref QueueType
          DAYFLY_MAX_STALENESS_MS: !Ref MaxStalenessMs
          DAYFLY_LOG_LEVEL: !Ref LogLevel
          DAYFLY_METRICS_NAMESPACE: !Ref MetricsNamespace

  ErrorAlarm:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: An invocation has failed or timed out
      Namespace: AWS/Lambda
      MetricName: Errors
      Dimensions: [{ Name: FunctionName, Value: !Ref Function }]
      Statistic: Sum
      Period: 300
      EvaluationPeriods: 1
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      TreatMissingData: notBreaching
      AlarmActions: !If [HasAlarmTopic, [!Ref AlarmTopic], !Ref AWS::NoValue]

  DurationAlarm:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: An invocation has run almost until its timeout
      Namespace: AWS/Lambda
      MetricName: Duration
      Dimensions: [{ Name: FunctionName, Value: !Ref Function }]
      Statistic: Maximum
      Period: 300
      EvaluationPeriods: 1
      ComparisonOperator: GreaterThanThreshold
      Threshold: 25000
      TreatMissingData: notBreaching
      AlarmActions: !If [HasAlarmTopic, [!Ref AlarmTopic], !Ref AWS::NoValue]

Outputs:
  FunctionName:
    Description: The function to invoke.
    Value: !Ref Function
  LayerArn:
    Description: The layer version, which other functions can use too.
    Value: !Ref Layer
