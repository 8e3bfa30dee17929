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
  Cluster:
    Type: String
    Default: main
    Description: The name of the cluster that the replicas join.
  BrokerLog:
    Type: String
    Default: "true"
    AllowedValues: ["true", "false"]
    Description: >-
      Whether the broker keeps a log from which new replicas load the database. Use the same value
      in the whole cluster. Without the log, another replica must always be awake.

Conditions:
  HasSecretVersion: !Not [!Equals [!Ref BrokerSecretVersion, ""]]

Resources:
  Layer:
    Type: AWS::Serverless::LayerVersion
    Properties:
      LayerName: !Sub "${AWS::StackName}-dayfly"
      ContentUri: ../../../../target/lambda/dayfly-layer-x86_64.zip
      CompatibleArchitectures: [x86_64]

  Function:
    Type: AWS::Serverless::Function
    Properties:
      CodeUri: function
      Handler: app.handler
      Runtime: python3.13
      Architectures: [x86_64]
      Layers: [!Ref Layer]
      # The handler and the replica share this memory.
      MemorySize: 512
      # The first invocation of an environment also loads the database.
      Timeout: 30
      # Each environment is a replica with its own broker connection and queue.
      ReservedConcurrentExecutions: 20
      Environment:
        Variables:
          DAYFLY_BROKER: !If
            - HasSecretVersion
            - !Sub "{{resolve:secretsmanager:${BrokerSecret}:SecretString:::${BrokerSecretVersion}}}"
            - !Sub "{{resolve:secretsmanager:${BrokerSecret}:SecretString}}"
          DAYFLY_BROKER_LOG: !Ref BrokerLog
          DAYFLY_CLUSTER: !Ref Cluster

Outputs:
  FunctionName:
    Description: The function to invoke.
    Value: !Ref Function
  LayerArn:
    Description: The layer version, which other functions can use too.
    Value: !Ref Layer
