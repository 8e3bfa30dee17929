# Dayfly on AWS Lambda: one function that is every replica, its URL, and a schedule that keeps replicas awake.
#
#   cargo xtask package lambda
#   sam deploy --guided --language-extensions --template-file hosts/lambda/templates/sam/template.yaml \
#       --capabilities CAPABILITY_IAM CAPABILITY_AUTO_EXPAND
#
# docs/guides/lambda.md tells how to get a broker, what the schedule guarantees, and what all this costs.
AWSTemplateFormatVersion: "2010-09-09"
Transform:
  # One schedule for each slot, below.
  - AWS::LanguageExtensions
  - AWS::Serverless-2016-10-31
Description: Dayfly, a replicated database whose replicas are this function's environments

Parameters:
  BrokerSecret:
    Type: String
    Description: >-
      Name or ARN of a secret in Secrets Manager whose text is the broker's URL, amqps://USER:PASSWORD@HOST/VHOST. It is
      read when the stack is deployed (after a change deploy anew with another BrokerSecretVersion), and is then an encrypted
      variable of the function: whoever may read the function's configuration can read it
    MinLength: 1
  BrokerSecretVersion:
    Type: String
    Default: ""
    Description: >-
      The id of the secret's version, as `aws secretsmanager put-secret-value` prints it; empty, the one that is current when
      the function is deployed. CloudFormation reads a secret again only when something of the function changes
  TokenKeysSecret:
    Type: String
    Default: dayfly-token-keys
    Description: >-
      A secret whose text is the keys that sign access tokens, as `dayfly token key` makes them. After a change name its version,
      as NAME:SecretString:::VERSION-ID. Empty, no request needs a token
  ClusterKeysSecret:
    Type: String
    Default: ""
    Description: The same for the keys that seal frames, which all replicas of the cluster must have. Empty, nothing is sealed
  Cluster:
    Type: String
    Default: main
    Description: The cluster's name. Clusters of different names share nothing, even on one broker
    AllowedPattern: "[A-Za-z0-9._-]{1,64}"
  DataBucket:
    Type: String
    Default: ""
    Description: >-
      An S3 bucket of this region that keeps the database when all replicas are gone, below dayfly/CLUSTER/. It is not part of
      the stack, so it outlives that too. Empty, nothing is stored
    AllowedPattern: "([a-z0-9.-]{3,63})?"
  Confirm:
    Type: String
    Default: broker
    AllowedValues: [broker, local, stored]
    Description: When a write is answered. With "stored" once DataBucket has it too
  Linger:
    Type: String
    Default: quiet
    Description: >-
      How long a replica stays awake after it has answered a request, which is paid for: seconds, or "quiet" for as long
      as there is something to exchange
    AllowedPattern: "quiet(:[0-9.]+)?|[0-9.]+"
  TriggerHosts:
    Type: String
    Default: ""
    Description: >-
      The hosts that triggers may call, with commas between them; lambda.REGION.amazonaws.com for those that invoke functions.
      Empty, they call nobody
  TriggerFunctions:
    Type: String
    Default: ""
    Description: The ARNs of the functions that triggers may invoke, with commas and no spaces between them
  AuthType:
    Type: String
    Default: AWS_IAM
    AllowedValues: [AWS_IAM, NONE]
    Description: >-
      Who may use the function's URL: AWS_IAM, signed requests of those who are permitted lambda:InvokeFunctionUrl
      and lambda:InvokeFunction; NONE, everyone in the world who has a token, or without TokenKeysSecret everyone
  Awake:
    Type: CommaDelimitedList
    Default: a, b
    Description: One letter or number for each replica that is woken every minute, such as "a, b, c"
  WakeSeconds:
    Type: Number
    Default: 90
    MinValue: 1
    MaxValue: 170
    Description: >-
      For how long each of them is awake, in seconds. Beyond 60 it overlaps the next, which takes over its state meanwhile
  KeepAwake:
    Type: String
    Default: ENABLED
    AllowedValues: [ENABLED, DISABLED]
    Description: Whether the schedule runs. Not needed beside `dayfly keep`
  MemoryMiB:
    Type: Number
    Default: 256
    MinValue: 128
    MaxValue: 10240
    Description: >-
      Memory, which is paid for by the time, and with which the share of a processor grows. Four times StoreMiB, and
      64; three times without views
  StoreMiB:
    Type: Number
    Default: 64
    MinValue: 1
    MaxValue: 1024
    Description: How large the database may become, in MiB
  Concurrency:
    Type: Number
    Default: 0
    MinValue: 0
    MaxValue: 1000
    Description: >-
      The most environments that may run at once, which bounds the cost; 0 sets no bound. Twice the number of replicas kept
      awake, and what requests need. An account whose own bound is 10 cannot set one
  Architecture:
    Type: String
    Default: x86_64
    AllowedValues: [x86_64, arm64]
    Description: The processor. For arm64 the zip of `cargo xtask package lambda --arm64` has to stand in CodeUri below

Rules:
  StoredNeedsBucket:
    RuleCondition: !Equals [!Ref Confirm, stored]
    Assertions:
      - Assert: !Not [!Equals [!Ref DataBucket, ""]]
        AssertDescription: Confirm can be "stored" only with a DataBucket

Conditions:
  HasBucket: !Not [!Equals [!Ref DataBucket, ""]]
  HasSecretVersion: !Not [!Equals [!Ref BrokerSecretVersion, ""]]
  HasTokenKeys: !Not [!Equals [!Ref TokenKeysSecret, ""]]
  HasClusterKeys: !Not [!Equals [!Ref ClusterKeysSecret, ""]]
  HasTriggerFunctions: !Not [!Equals [!Ref TriggerFunctions, ""]]
  IsBounded: !Not [!Equals [!Ref Concurrency, 0]]

Resources:
  Replica:
    Type: AWS::Serverless::Function
    Properties:
      CodeUri: ../../../../target/lambda/dayfly-lambda-x86_64.zip
      Runtime: provided.al2023
      Handler: bootstrap
      Architectures: [!Ref Architecture]
      MemorySize: !Ref MemoryMiB
      # The longest WakeSeconds, and time to say goodbye. An invocation ends when the replica is frozen, not later.
      Timeout: 180
      ReservedConcurrentExecutions: !If [IsBounded, !Ref Concurrency, !Ref AWS::NoValue]
      Role: !GetAtt ReplicaRole.Arn
      LoggingConfig:
        LogGroup: !Ref Logs
      Environment:
        Variables:
          DAYFLY_BROKER: !If
            - HasSecretVersion
            - !Sub "{{resolve:secretsmanager:${BrokerSecret}:SecretString:::${BrokerSecretVersion}}}"
            - !Sub "{{resolve:secretsmanager:${BrokerSecret}:SecretString}}"
          DAYFLY_TOKEN_KEYS: !If [HasTokenKeys, !Sub "{{resolve:secretsmanager:${TokenKeysSecret}}}", ""]
          DAYFLY_CLUSTER_KEYS: !If [HasClusterKeys, !Sub "{{resolve:secretsmanager:${ClusterKeysSecret}}}", ""]
          DAYFLY_CLUSTER: !Ref Cluster
          DAYFLY_DATA: !If [HasBucket, !Sub "s3://${DataBucket}/dayfly", ""]
          DAYFLY_CONFIRM: !Ref Confirm
          DAYFLY_LINGER: !Ref Linger
          DAYFLY_STORE_MIB: !Ref StoreMiB
          DAYFLY_TRIGGER_HOSTS: !Ref TriggerHosts
      EventInvokeConfig:
        # The next minute brings the next wake; one that is late is of no use.
        MaximumRetryAttempts: 0
        MaximumEventAgeInSeconds: 60
      FunctionUrlConfig:
        AuthType: !Ref AuthType
        InvokeMode: BUFFERED

  Logs:
    Type: AWS::Logs::LogGroup
    DeletionPolicy: Delete
    UpdateReplacePolicy: Delete
    Properties:
      RetentionInDays: 14

  # It may write its log, use its part of the bucket and invoke TriggerFunctions, and nothing else.
  ReplicaRole:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Principal: { Service: lambda.amazonaws.com }
            Action: sts:AssumeRole
      Policies:
        - PolicyName: log
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - Effect: Allow
                Action: [logs:CreateLogStream, logs:PutLogEvents]
                Resource: !GetAtt Logs.Arn
        - !If
          - HasBucket
          - PolicyName: data
            PolicyDocument:
              Version: "2012-10-17"
              Statement:
                # Not limited to the prefix: S3 says that an object is gone only to those who may list the bucket.
                - Effect: Allow
                  Action: s3:ListBucket
                  Resource: !Sub "arn:${AWS::Partition}:s3:::${DataBucket}"
                - Effect: Allow
                  Action: [s3:GetObject, s3:PutObject, s3:DeleteObject]
                  Resource: !Sub "arn:${AWS::Partition}:s3:::${DataBucket}/dayfly/${Cluster}/*"
          - !Ref AWS::NoValue
        - !If
          - HasTriggerFunctions
          - PolicyName: triggers
            PolicyDocument:
              Version: "2012-10-17"
              Statement:
                - Effect: Allow
                  Action: lambda:InvokeFunction
                  Resource: !Split [",", !Ref TriggerFunctions]
          - !Ref AWS::NoValue

  # The keeper without a machine. EventBridge's finest rate is a minute, and it may be up to a minute late.
  Fn::ForEach::Wakes:
    - Slot
    - !Ref Awake
    - Wake${Slot}:
        Type: AWS::Scheduler::Schedule
        Properties:
          State: !Ref KeepAwake
          ScheduleExpression: rate(1 minute)
          FlexibleTimeWindow: { Mode: "OFF" }
          Target:
            Arn: !GetAtt Replica.Arn
            RoleArn: !GetAtt KeeperRole.Arn
            Input: !Sub '{"wake":{"seconds":${WakeSeconds}}}'
            RetryPolicy:
              MaximumRetryAttempts: 0
              MaximumEventAgeInSeconds: 60

  # It may invoke this function, and nothing else.
  KeeperRole:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Principal: { Service: scheduler.amazonaws.com }
            Action: sts:AssumeRole
            Condition:
              StringEquals: { aws:SourceAccount: !Ref AWS::AccountId }
      Policies:
        - PolicyName: wake
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - Effect: Allow
                Action: lambda:InvokeFunction
                Resource: !GetAtt Replica.Arn

# To have messages that others send to a queue of an Amazon MQ broker invoke the function, add to the function's Properties
#
#      Events:
#        Queue:
#          Type: MQ
#          Properties:
#            Broker: arn:aws:mq:…                      # the broker, RabbitMQ
#            Queues: [dayfly.main.anyone]
#            SourceAccessConfigurations:
#              - { Type: BASIC_AUTH, URI: "arn:aws:secretsmanager:…" }   # {"username":…,"password":…}
#              - { Type: VIRTUAL_HOST, URI: / }
#
# and to ReplicaRole what AWS asks for: mq:DescribeBroker, secretsmanager:GetSecretValue, and the ec2 actions of its guide.

Outputs:
  Url:
    Description: The database, as docs/reference/http-api.md describes it
    Value: !GetAtt ReplicaUrl.FunctionUrl
  FunctionName:
    Description: For `dayfly keep`, as lambda:NAME@REGION=N
    Value: !Ref Replica
