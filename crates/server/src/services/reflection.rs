//! gRPC server reflection: returns the descriptors of all services to tools such as grpcurl. etcd has no such
//! option.
//!
//! The descriptors are generated with the messages and are part of the program. The older version of the
//! protocol has the same messages in another package.

use std::sync::LazyLock;

use api::reflection::server_reflection_request::MessageRequest;
use api::reflection::server_reflection_response::MessageResponse;
use api::reflection::{
    ErrorResponse, ExtensionNumberResponse, FileDescriptorResponse, ListServiceResponse,
    ServerReflectionRequest, ServerReflectionResponse, ServiceResponse,
};
use api::status::Code;
use prost::Message as _;
use prost_reflect::{DescriptorPool, FileDescriptor, ServiceDescriptor};
use prost_types::{FileDescriptorProto, FileDescriptorSet};
use tokio::sync::mpsc;

use super::caller::Caller;
use super::methods::Opened;
use super::{GrpcServer, decode};
use crate::grpc::body::FutureFrames;
use crate::grpc::frame::Messages;
use crate::grpc::{Failure, Framed, frame};

/// Opens a ServerReflectionInfo stream, which sends a response for each request, in order.
pub(super) async fn open(_: &GrpcServer, _: &Caller, messages: &mut Messages<'_>) -> Opened {
    let messages = messages.take();
    Ok(Box::new(FutureFrames::new(|listener| answer_all(messages, listener))))
}

async fn answer_all(mut messages: Messages<'static>, listener: mpsc::Sender<Framed>) -> Result<(), Failure> {
    while let Some(raw) = std::future::poll_fn(|cx| messages.poll_next(cx)).await {
        let request: ServerReflectionRequest = decode(&raw?)?;
        let answer = answer(&DESCRIPTORS, request);
        // The receiver owns this future, so the future is not polled after the receiver is dropped.
        drop(listener.send(Ok(frame::message(&answer))).await);
    }
    Ok(())
}

static DESCRIPTORS: LazyLock<DescriptorPool> = LazyLock::new(|| {
    let mut set = FileDescriptorSet::decode(api::DESCRIPTORS).expect("the generated descriptors are valid");
    let older = set.file.iter().find(|file| file.package() == "grpc.reflection.v1").map(alpha);
    set.file.extend(older);
    DescriptorPool::from_file_descriptor_set(set).expect("the generated descriptors are complete")
});

/// Returns the file that defines a symbol: a service, a message, an enum, or a part of one.
fn defining_file(known: &DescriptorPool, symbol: &str) -> Option<FileDescriptor> {
    let is = |name: &str| name == symbol;
    let mut services = known.services();
    let service = services
        .find(|service| is(service.full_name()) || service.methods().any(|method| is(method.full_name())));
    let message = || {
        known.all_messages().find(|message| {
            is(message.full_name())
                || message.fields().any(|field| is(field.full_name()))
                || message.oneofs().any(|oneof| is(oneof.full_name()))
        })
    };
    let of =
        || known.all_enums().find(|of| is(of.full_name()) || of.values().any(|value| is(value.full_name())));
    let file = service.map(|service| service.parent_file());
    let file = file.or_else(|| message().map(|message| message.parent_file()));
    file.or_else(|| of().map(|of| of.parent_file()))
}

/// Returns a file, followed by all files that it imports.
fn with_imports(file: FileDescriptor) -> FileDescriptorResponse {
    let mut files = vec![file];
    let mut at = 0;
    while let Some(file) = files.get(at).cloned() {
        for import in file.dependencies() {
            if !files.contains(&import) {
                files.push(import);
            }
        }
        at += 1;
    }
    let encoded = files.iter().map(|file| file.encode_to_vec().into());
    FileDescriptorResponse { file_descriptor_proto: encoded.collect() }
}

/// The file of the protocol's older version.
fn alpha(file: &FileDescriptorProto) -> FileDescriptorProto {
    let mut file = file.clone();
    file.name = Some("reflection_v1alpha.proto".to_owned());
    file.package = Some("grpc.reflection.v1alpha".to_owned());
    let rename = |name: &mut Option<String>| {
        if let Some(name) = name {
            *name = name.replace(".grpc.reflection.v1.", ".grpc.reflection.v1alpha.");
        }
    };
    for field in file.message_type.iter_mut().flat_map(|message| &mut message.field) {
        rename(&mut field.type_name);
    }
    for method in file.service.iter_mut().flat_map(|service| &mut service.method) {
        rename(&mut method.input_type);
        rename(&mut method.output_type);
    }
    file
}

fn answer(known: &DescriptorPool, request: ServerReflectionRequest) -> ServerReflectionResponse {
    let unknown = |what: &str, name: &str| {
        let error_message = format!("{what} not found: {name}");
        MessageResponse::ErrorResponse(ErrorResponse { error_code: Code::NotFound as i32, error_message })
    };
    let file = |what: &str, asked: &str, found: Option<FileDescriptor>| {
        found.map(with_imports).map_or_else(|| unknown(what, asked), MessageResponse::FileDescriptorResponse)
    };
    let response = match &request.message_request {
        Some(MessageRequest::ListServices(_)) => {
            let name = |service: ServiceDescriptor| ServiceResponse { name: service.full_name().to_owned() };
            let mut service: Vec<ServiceResponse> = known.services().map(name).collect();
            service.sort_by(|a, b| a.name.cmp(&b.name));
            MessageResponse::ListServicesResponse(ListServiceResponse { service })
        }
        Some(MessageRequest::FileByFilename(name)) => file("file", name, known.get_file_by_name(name)),
        Some(MessageRequest::FileContainingSymbol(symbol)) => {
            file("symbol", symbol, defining_file(known, symbol))
        }
        // The API has no extensions.
        Some(MessageRequest::FileContainingExtension(extension)) => {
            unknown("extension", &format!("{} of {}", extension.extension_number, extension.containing_type))
        }
        Some(MessageRequest::AllExtensionNumbersOfType(name))
            if known.get_message_by_name(name).is_some() =>
        {
            MessageResponse::AllExtensionNumbersResponse(ExtensionNumberResponse {
                base_type_name: name.clone(),
                extension_number: Vec::new(),
            })
        }
        Some(MessageRequest::AllExtensionNumbersOfType(name)) => unknown("type", name),
        None => MessageResponse::ErrorResponse(ErrorResponse {
            error_code: Code::InvalidArgument as i32,
            error_message: "the request is empty".to_owned(),
        }),
    };
    ServerReflectionResponse {
        valid_host: request.host.clone(),
        original_request: Some(request),
        message_response: Some(response),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use bytes::Bytes;

    use super::*;

    fn ask(request: MessageRequest) -> MessageResponse {
        let request = ServerReflectionRequest { host: "h".into(), message_request: Some(request) };
        let answer = answer(&DESCRIPTORS, request.clone());
        assert_eq!((&*answer.valid_host, answer.original_request), ("h", Some(request)));
        answer.message_response.unwrap()
    }

    fn names(response: MessageResponse) -> Vec<String> {
        let MessageResponse::FileDescriptorResponse(files) = response else { panic!("{response:?}") };
        let file = |bytes: &Bytes| FileDescriptorProto::decode(bytes.clone()).unwrap().name().to_owned();
        files.file_descriptor_proto.iter().map(file).collect()
    }

    #[test]
    fn the_list_contains_exactly_the_served_services() {
        let MessageResponse::ListServicesResponse(list) = ask(MessageRequest::ListServices(String::new()))
        else {
            panic!("not a list");
        };
        let mut listed: Vec<String> = list.service.into_iter().map(|service| service.name).collect();
        listed.sort();
        let served: BTreeSet<&str> = api::Method::ALL.iter().map(|method| method.names().0).collect();
        assert_eq!(listed, served.into_iter().collect::<Vec<_>>());
    }

    #[test]
    fn files_are_returned_with_each_import_once() {
        for symbol in ["v3lockpb.Lock", "v3lockpb.Lock.Unlock", "v3lockpb.LockRequest.name"] {
            let found = names(ask(MessageRequest::FileContainingSymbol(symbol.into())));
            assert_eq!(found, ["lock.proto", "rpc.proto", "kv.proto", "auth.proto"], "{symbol}");
        }
        assert_eq!(names(ask(MessageRequest::FileByFilename("kv.proto".into()))), ["kv.proto"]);
        let older = "grpc.reflection.v1alpha.ServerReflection";
        let found = names(ask(MessageRequest::FileContainingSymbol(older.into())));
        assert_eq!(found, ["reflection_v1alpha.proto"]);
    }

    #[test]
    fn unknown_names_are_not_found() {
        for request in [
            MessageRequest::FileByFilename("internal.proto".into()),
            MessageRequest::FileContainingSymbol("v3lockpb.Nothing".into()),
            MessageRequest::AllExtensionNumbersOfType("v3lockpb.Nothing".into()),
        ] {
            let MessageResponse::ErrorResponse(error) = ask(request) else { panic!("found") };
            assert_eq!(error.error_code, 5);
        }
    }
}
